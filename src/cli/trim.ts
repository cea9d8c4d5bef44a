import type { TrimOptions } from '../admin/trim.js'
import { trimWal } from '../admin/trim.js'
import { byteCount, wholeNumber } from './parse.js'
import { note } from './print.js'
import { UsageError } from './run.js'
import { bytesText, countText, plural } from './text.js'

interface Options {
  before?: string
  keepBytes?: string
  force?: boolean
}

/** `walrus trim`: removes the oldest segments of a log that nobody writes, also where the disk has no byte left. */
export async function run([directory]: [string], { before, keepBytes, force = false }: Options): Promise<void> {
  if ((before === undefined) === (keepBytes === undefined))
    throw new UsageError('say either --before <index> or --keep-bytes <bytes>')
  const limit: TrimOptions =
    before === undefined
      ? { keepBytes: byteCount('--keep-bytes', keepBytes)! }
      : { before: wholeNumber('--before', before)! }
  const { firstIndex, removedSegments, freedBytes, heldFor } = await trimWal(directory, { ...limit, force })
  const removed = `${plural(removedSegments, 'segment')} removed, ${bytesText(freedBytes)} freed`
  note(`${removed}; the first entry is ${countText(firstIndex)}`)
  if (heldFor.length === 0 && firstIndex < (limit.before ?? 0)) note('Whole segments go, and the newest one stays.')
  if (heldFor.length > 0)
    note(
      `Less than asked for: ${heldFor.join(', ')} ${heldFor.length === 1 ? 'has' : 'have'} yet to process what stays. --force removes it all the same.`,
    )
}
