import { copyEntryOptions } from '../core/entry.js'
import type { Entry, RunOptions } from '../core/types.js'

/** What puts an entry away for good: it is stored once the promise resolves, so that the position may pass it. */
export function deadLetterOf<T>(
  given: NonNullable<RunOptions<T>['deadLetter']>,
): (entry: Entry<T>, error: unknown) => Promise<void> {
  if (typeof given === 'function') return async (entry, error) => given(entry, error)
  return async entry => {
    const index = await given.append(entry.data, copyEntryOptions(entry))
    // Whatever that log's sync policy is: an acknowledged position must not pass what a power cut can still take.
    await given.waitForDurable(index).catch(error => {
      // A log on a cluster whose durability nobody vouches for: there acknowledged is all that can be had.
      if ((error as { code?: unknown }).code !== 'WAL_UNSUPPORTED') throw error
    })
  }
}
