import { refusedResult, refusePromise } from '../core/callbacks.js'
import { show, toEpochMs } from '../core/validate.js'
import { parseTime } from './record-times.js'

/**
 * Calls a stream's `newestBy`, and returns a value that `<` can compare. As text, '10' would be older than '9', and the
 * offset of a time would be ignored. A row that was never changed often has no value.
 */
export function revisionOf(newestBy: (record: never) => unknown, record: unknown): number | bigint {
  const given = refusePromise('newestBy', newestBy(record as never))
  if (given == null || given === '') return -Infinity
  if (typeof given === 'bigint' || (typeof given === 'string' && /^\d+$/.test(given))) return BigInt(given)
  const revision = typeof given === 'string' ? parseTime(given) : toEpochMs(given as number)
  if (Number.isFinite(revision)) return revision
  throw refusedResult(`newestBy() must return a number, a Date or an ISO 8601 string, got ${show(given)}`)
}
