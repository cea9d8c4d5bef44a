/*
 * The id of a Server-Sent Event is `<position>[.<index>.<signature>][-last]`.
 *
 * A feed from 'end' has another start for each client, and a client that reconnects must get what it has missed, from any
 * process. So its ids carry a ticket: the index from which the client was served, signed with the log's id. Nothing is
 * stored, and a client that lowers the position cannot make a ticket for it.
 */
import { parsePosition } from '../../common/position.js'
import { invalidOption } from '../../common/validate.js'
import { builtin } from '../../util/builtins.js'

/** Ends the id of the entry that `until` has matched, so that any process can tell that the client has everything. */
export const LAST_ID_SUFFIX = '-last'

/** What a ticket is valid for. */
export interface FeedScope {
  readonly logId: string
  readonly key: string | undefined
  readonly keyPrefix: string | undefined
}

/** Returns the text that follows the position in ids with at least this index. */
export function issueTicket({ logId, key, keyPrefix }: FeedScope, index: number): string {
  const signed = JSON.stringify([index, key, keyPrefix])
  return `.${index}.${builtin('crypto').createHmac('sha256', logId).update(signed).digest('hex').slice(0, 16)}`
}

/** Whether a feed with this scope has served the client of `id` from `index` or earlier. */
export function hasTicket(scope: FeedScope, id: string, index: number): boolean {
  const match = /\.(\d+)\.\w+$/.exec(id)
  if (match === null || Number(match[1]) > index) return false
  const [given, expected] = [Buffer.from(match[0]), Buffer.from(issueTicket(scope, Number(match[1])))]
  return given.length === expected.length && builtin('crypto').timingSafeEqual(given, expected)
}

/** A missing header is undefined in node:http and null in the Fetch API. An empty id means none in the HTML standard. */
export function parseEventId(id: unknown): string | undefined {
  if (id === undefined || id === null || id === '') return undefined
  if (isEventId(id)) return withoutSuffix(id)
  throw invalidOption("lastEventId must be an id that readable({ as: 'sse' }) has emitted")
}

export function isEventId(id: unknown): id is string {
  return typeof id === 'string' && parsePosition(withoutSuffix(id)) !== undefined
}

function withoutSuffix(id: string): string {
  return id.endsWith(LAST_ID_SUFFIX) ? id.slice(0, -LAST_ID_SUFFIX.length) : id
}
