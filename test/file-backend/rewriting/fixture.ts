import { gunzipSync } from 'node:zlib'
import { text } from '../../../src/codec/encodings/encoding.js'
import type { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import type { SimulatedOperation } from '../../../src/extensions/testing/simulation/operation.js'
import { followWal, type Wal, type WalFollower } from '../../../src/index.js'
import { deferred } from '../../../src/util/waiters.js'
import { isGzipFile } from '../../helpers/compressed.js'
import { directory } from '../../helpers/open-log.js'

/** Writes three segments in which the keys 'gone' and 'kept' alternate. The last one stays active. */
export async function fill(wal: Wal<string>): Promise<void> {
  for (let i = 1; i <= 6; i++) {
    await wal.append(`SECRET ${i}`, { key: 'gone', headers: { name: `SECRET header ${i}` } })
    await wal.append(`public ${i}`, { key: 'kept' })
    if (i === 2 || i === 4) await wal.rotate()
  }
}

/** The indexes that remain after `fill` and a deletion of 'gone' at index 13. */
export const LIVE = [2, 4, 6, 8, 10, 12, 13]

export async function indexesOf(wal: WalFollower<string>, options: Parameters<typeof wal.replay>[0] = {}) {
  return (await wal.replay(options).toArray()).map(({ index }) => index)
}

/** The contents of all files in a directory, by name. Compressed segments are expanded. */
export async function filesIn(fs: SimulatedFileSystem, path = directory): Promise<Map<string, Buffer>> {
  const files = new Map<string, Buffer>()
  for (const name of await fs.list(path))
    if ((await fs.stat(`${path}/${name}`))?.kind === 'file')
      files.set(name, expand(name, fs.contents(`${path}/${name}`)))
  return files
}

function expand(name: string, bytes: Buffer): Buffer {
  return isGzipFile(name, bytes) ? gunzipSync(bytes) : bytes
}

export async function filesWith(fs: SimulatedFileSystem, word = 'SECRET', path = directory): Promise<string[]> {
  return [...(await filesIn(fs, path))].filter(([, bytes]) => bytes.includes(word)).map(([name]) => name)
}

/** Does not poll by itself. */
export function follow(fileSystem: SimulatedFileSystem): Promise<WalFollower<string>> {
  return followWal(directory, { fileSystem, encoding: text(), pollIntervalMs: 60_000 })
}

/** Holds back the first matching operation. */
export function stopAt(fs: SimulatedFileSystem, matches: (operation: SimulatedOperation) => boolean) {
  const [reached, released] = [deferred<void>(), deferred<void>()]
  fs.slow = operation => {
    if (!matches(operation)) return undefined
    fs.slow = undefined
    reached.resolve()
    return released.promise
  }
  return { reached: reached.promise, release: () => released.resolve() }
}

export const isTemporary = ({ path }: SimulatedOperation) => path.endsWith('compact.tmp')
export const isTemporarySync = (operation: SimulatedOperation) => operation.kind === 'sync' && isTemporary(operation)
