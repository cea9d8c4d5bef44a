import { WalError } from '../../../src/common/errors.js'
import type { ModelEntry } from '../../helpers/model/oracle.js'
import { Violation } from '../../helpers/model/violation.js'
import type { Harness } from './harness.js'

/**
 * Checks that the running process finds the ids of its committed entries, and no others. It indexes an id when it accepts
 * the entry, so a log that has failed must hide the ids of the commits that it has lost.
 *
 * `accepted` has the latest entry of each index. The oracle forgets those of a truncation even if that then fails.
 */
export async function checkIds(
  { wal, mayFail }: Harness,
  ids: readonly string[],
  accepted: ReadonlyMap<number, ModelEntry>,
): Promise<void> {
  const bounds = () => `${wal.firstIndex} to ${wal.committedIndex}`
  for (const id of ids) {
    const before = bounds()
    const found = await wal.version(id).catch(error => {
      const isExplained = error instanceof WalError && (mayFail || error.code === 'WAL_CLOSED')
      if (!isExplained) throw error
    })
    if (found === undefined || bounds() !== before) continue

    const history = [...accepted.values()].filter(({ key, index }) => key === id && index <= wal.committedIndex)
    const newest = history.findLast(({ index }) => index >= wal.firstIndex)
    // A key restarts at 1 once its entries are removed. After a failed head truncation, the oracle cannot tell if they were.
    const expected = newest === undefined ? [0] : newest.version ? [newest.version] : [1, history.length]
    if (!expected.includes(found))
      throw new Violation(`a log that is ${wal.status} with ${before} has version ${found} of ${id}, not ${expected}`)
  }
}
