import { text } from '../../../../src/codec/encodings/encoding.js'
import type { Encoding } from '../../../../src/common/types/entries.js'
import type { Wal } from '../../../../src/common/types/log.js'
import type { WalOptions } from '../../../../src/common/types/opening.js'
import { SimulatedFileSystem } from '../../../../src/extensions/testing/simulated.js'
import { openWith } from '../../../../src/file-backend/open.js'
import type { Clock } from '../../../../src/util/clock.js'
import { ManualClock } from '../../../helpers/manual-clock.js'
import { DIRECTORY } from '../harness.js'
import type { Files } from './mutations.js'

/** Directory snapshots of one log (`own`), and of a fork and an unrelated log (`others`). */
export interface Snapshots {
  own: readonly Files[]
  others: readonly Files[]
  /** Every entry that was ever in any of them. */
  known: ReadonlySet<string>
}

export function keyOf({ index, data }: { index: number; data: string }): string {
  return `${index} ${data}`
}

export function encoding(): Encoding<never, unknown> {
  return text() as unknown as Encoding<never, unknown>
}

export function openAt(
  directory: string,
  fileSystem: SimulatedFileSystem,
  options: WalOptions = {},
  clock: Clock = new ManualClock(),
): Promise<Wal<string>> {
  const merged = { ...options, encoding: encoding(), fileSystem }
  return openWith(directory, merged, clock) as unknown as Promise<Wal<string>>
}

async function listFiles(fs: SimulatedFileSystem, from: string): Promise<Files> {
  const files: Files = new Map()
  for (const name of await fs.list(from)) {
    if ((await fs.stat(`${from}/${name}`))?.kind === 'file')
      files.set(`${DIRECTORY}/${name}`, fs.contents(`${from}/${name}`))
  }
  return files
}

/** Takes snapshots of a log across truncations, crashes, restarts and a reset. */
export async function takeSnapshots(format: 'binary' | 'ndjson', seed: number): Promise<Snapshots> {
  const fs = new SimulatedFileSystem({ seed })
  const known = new Set<string>()
  const own: Files[] = []
  const options: WalOptions = { format, segmentMaxBytes: 9000, sync: seed % 2 === 0 ? 'always' : { intervalMs: 50 } }
  const keep = async (image: SimulatedFileSystem) => void own.push(await listFiles(image, DIRECTORY))
  let wal = await openAt(DIRECTORY, fs, options)
  await fill(wal, known, 'a', 9)
  await keep(fs.killImage({ seed: 1 }))
  await wal.truncateAfter(wal.lastIndex - 2)
  await fill(wal, known, 'b', 5)
  await wal.backup('/fork')
  await keep(fs.killImage({ seed: 2 }))
  await wal.close()
  await keep(fs)
  wal = await openAt(DIRECTORY, fs, options)
  await fill(wal, known, 'c', 6)
  await keep(fs.crashImage({ seed: 3 }))
  await wal.truncateBefore(wal.firstIndex + 4)
  await fill(wal, known, 'd', 4)
  await wal.close()
  await keep(fs)
  const fork = await openAt('/fork', fs, options)
  await fill(fork, known, 'f', 6)
  await fork.close()
  const other = await openAt('/other', fs, options)
  await fill(other, known, 'o', 6)
  await other.close()
  const reset = fs.killImage({ seed: 4 })
  const again = await openAt(DIRECTORY, reset, options)
  await again.reset(again.lastIndex + 5)
  await fill(again, known, 'r', 3)
  await keep(reset.killImage({ seed: 5 }))
  return { own, others: [await listFiles(fs, '/fork'), await listFiles(fs, '/other')], known }
}

async function fill(wal: Wal<string>, known: Set<string>, name: string, count: number): Promise<void> {
  const note = (index: number, data: string) => void known.add(keyOf({ index, data }))
  for (let i = 0; i < count; i++) {
    const data = `${name}${i} `.padEnd(3 + ((i * 397) % 1900), 'x')
    if (i % 4 !== 3) note(await wal.append(data), data)
    else {
      const { firstIndex } = await wal.appendBatch([data, `${data}'`])
      note(firstIndex, data)
      note(firstIndex + 1, `${data}'`)
    }
  }
}
