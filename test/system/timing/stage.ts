import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import type { WalError } from '../../../src/index.js'
import { nextTurn } from '../../../src/util/timers.js'
import { Disk } from '../../helpers/disks/disk.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import type { LogOptions } from '../../helpers/open-log.js'

/** Without a real timer or disk, a promise that takes this many event loop iterations never settles. */
const MAX_TURNS = 20_000

/** A disk on which each operation takes an event loop iteration, and the options that open a log on it. */
export function createStage() {
  const fs = new SimulatedFileSystem()
  const clock = new ManualClock()
  const options = { clock, logger: fakeLogger().logger, reserveBytes: 0, inlineIo: false } satisfies LogOptions
  return { fs, clock, options, disk: new Disk(fs) }
}

export type Stage = ReturnType<typeof createStage>

/** Fails at once where a test would otherwise hang. Calls `onTurn` in each event loop iteration of the wait. */
export async function settles<T>(what: string, promise: Promise<T>, onTurn?: () => void): Promise<T> {
  let isSettled = false
  const done = () => (isSettled = true)
  promise.then(done, done)
  for (let turn = 0; !isSettled; turn++) {
    if (turn === MAX_TURNS) throw new Error(`${what} never settles`)
    await nextTurn()
    if (!isSettled) onTurn?.()
  }
  return promise
}

/** Resolves with the error, or with undefined if there is none. */
export function errorOf(promise: Promise<unknown>): Promise<WalError | undefined> {
  return promise.then(
    () => undefined,
    error => error,
  )
}
