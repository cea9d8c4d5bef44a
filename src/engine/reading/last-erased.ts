import type { ReadableLog } from '../../common/backend/log.js'
import { isErased } from '../../common/erased.js'
import { withClosing } from '../../util/promises.js'

/** Reads the log from `from` on, and returns the index of the last erased entry, or 0. */
export async function findLastErased(log: ReadableLog<unknown>, from: number): Promise<number> {
  return withClosing(log.cursor({ from, live: false, raw: true, skipGaps: true, withErased: true }), async cursor => {
    let index = 0
    for (let chunk = await cursor.next(); chunk !== undefined; chunk = await cursor.next())
      index = chunk.findLast(isErased)?.index ?? index
    return index
  })
}
