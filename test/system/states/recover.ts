import { crc32 } from 'node:zlib'
import type { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { openLog } from '../../helpers/open-log.js'

/** What the next process finds. */
export interface Recovered {
  firstIndex: number
  lastIndex: number
  /** By index. */
  entries: Map<number, { id: number; key: string | undefined; version: number | undefined }>
  sequences: Map<string, number>
  checkpoints: Map<string, number>
  /** The first index of each segment. */
  segments: number[]
}

/** Each payload begins with '#' and a number that no other one has. */
export const idOf = (data: string) => Number.parseInt(data.slice(1, 8), 10)

/** Many cells leave the same files behind, and a recovery costs as much as the rest of a cell. */
const cache = new Map<string, Recovered>()

export async function recover(fs: SimulatedFileSystem, directory = '/log'): Promise<Recovered> {
  const fingerprint = filesIn(fs, directory)
    .map(path => crc32(fs.contents(path), crc32(path)))
    .join()
  if (!cache.has(fingerprint)) cache.set(fingerprint, await read(fs, directory))
  return cache.get(fingerprint)!
}

export const forgetRecoveries = () => cache.clear()

const FOLDER = /\/(consumers|snapshots|snapshots\/[^/]+)$/

export function filesIn(fs: SimulatedFileSystem, directory: string): string[] {
  return fs
    .listSync(directory)
    .filter(name => !/^(lock|lock-owner|reserve)$/i.test(name))
    .map(name => `${directory}/${name}`)
    .flatMap(path => (FOLDER.test(path) ? filesIn(fs, path) : path))
}

async function read(fs: SimulatedFileSystem, directory: string): Promise<Recovered> {
  fs.capacityBytes = Infinity
  // The record of a custom lock outlives a crash, and `forceUnlock` would wait for the clock.
  if (fs.listSync(directory).includes('lock-owner')) await fs.unlink(`${directory}/lock-owner`)
  const { logger } = fakeLogger()
  const log = await openLog(fs, {
    directory,
    logger,
    clock: new ManualClock(),
    reserveBytes: 0,
    createIfMissing: false,
  })
  // The log has no real timers or files, so it is left to the garbage collector, which is cheaper than close().
  const entries = await log.replay().toArray()
  return {
    firstIndex: log.firstIndex,
    lastIndex: log.lastIndex,
    entries: new Map(entries.map(({ index, data, key, version }) => [index, { id: idOf(data), key, version }])),
    sequences: new Map((await log.producers()).map(({ id, sequence }) => [id, Number(sequence)])),
    checkpoints: new Map(log.consumers().map(({ name, checkpointIndex }) => [name, checkpointIndex])),
    segments: log.segments().map(({ firstIndex }) => firstIndex),
  }
}
