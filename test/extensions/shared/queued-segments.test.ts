/* The owner of a shared log publishes a backlog of segments, on a simulated disk and with real sockets. */
import { rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { text } from '../../../src/codec/encodings/encoding.js'
import type { SharedWal } from '../../../src/extensions/shared/index.js'
import { shareWith } from '../../../src/extensions/shared/share.js'
import { type OperatingSystem, realSystem } from '../../../src/extensions/shared/system.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

const OPTIONS = { encoding: text(), rotation: { maxEntries: 2 }, reserveBytes: 0, timeoutMs: 100_000 }
const START = 4
const END = 14

/** Returns a function that joins the log on this disk. */
function machine(fs: SimulatedFileSystem): () => Promise<SharedWal<string>> {
  const root = tempDirectory('queued')
  onTestFinished(() => rmSync(root, { recursive: true }))
  const [socket, manifest] = [join(root, 'socket'), join(root, 'manifest')]
  writeFileSync(manifest, '')
  const system: OperatingSystem = {
    fileSystem: fs,
    connectLocal: (_, ...rest) => realSystem.connectLocal(socket, ...rest),
    listenLocal: (_socket, _manifest, ...rest) => realSystem.listenLocal(socket, manifest, ...rest),
    directoryId: () => realSystem.directoryId(root),
  }
  return () => shareWith('/log', OPTIONS as never, system) as Promise<SharedWal<string>>
}

const range = (first: number, last: number) => Array.from({ length: last - first + 1 }, (_, i) => first + i)
const append = (wal: SharedWal<string>, sequence: number) =>
  wal.append(`${sequence}`, { producer: { id: 'source', sequence } })
const numbersOf = async (wal: SharedWal<string>) => (await wal.replay().toArray()).map(({ data }) => Number(data))

it('lets the next owner store the rest of a backlog once, after a kill or a power loss at any step', async () => {
  const fs = new SimulatedFileSystem()
  const join = machine(fs)
  await using _owner = await join()
  await using member = await join()
  for (const sequence of range(1, START)) await append(member, sequence)

  const crashes: { disk: SimulatedFileSystem; acknowledged: number }[] = []
  let acknowledged = START
  fs.onOperation = ({ number: seed, path }) => {
    if (!/manifest|next\.tmp|^\/log$/.test(path)) return
    crashes.push({ disk: seed % 2 === 0 ? fs.killImage({ seed }) : fs.crashImage({ seed }), acknowledged })
  }
  await Promise.all(range(START + 1, END).map(async sequence => (acknowledged = await append(member, sequence))))
  fs.onOperation = undefined
  expect(await numbersOf(member)).toEqual(range(1, END))

  const unacknowledged: number[] = []
  for (const { disk, acknowledged } of crashes) {
    await using next = await machine(disk)()
    const { length } = await numbersOf(next)
    expect(length).toBeGreaterThanOrEqual(acknowledged)
    unacknowledged.push(length - acknowledged)
    await Promise.allSettled(range(START + 1, END).map(sequence => append(next, sequence)))
    expect(await numbersOf(next)).toEqual(range(1, END))
  }
  // Otherwise the segments were not published together.
  expect(Math.max(...unacknowledged)).toBeGreaterThan(4)
})
