// A reader claims that each entry it gets is stored. If it ends without an error, it also claims to have missed none.
import type { Entry, Wal, WalFollower } from '../../../../src/index.js'
import { Violation } from '../../../helpers/model/violation.js'
import { turns } from '../determinism.js'
import type { Ledger } from './ledger.js'
import { KEYS, textOf, type Value, type World } from './world.js'

export interface Read {
  /** The writer itself, or a follower. */
  log: WalFollower<Value>
  way: 'tail' | 'replay' | 'reverse'
}

export async function read(wal: Wal<Value>, ledger: Ledger, world: World, { log, way }: Read): Promise<void> {
  const { random, options } = world
  const key = world.usesKeys ? random.maybe(0.5, ...KEYS) : undefined
  const by = `a ${way} read${key ? ' of a key' : ''}${log === wal ? '' : ' on a follower'}`
  const level = log !== wal || options.sync === 'always' ? 'durable' : 'committed'
  const slowness = random.pick(0, way === 'tail' ? 10 : 2)
  const step = way === 'reverse' ? -1 : 1

  const { firstIndex, committedIndex } = log
  const from = Math.max(firstIndex, committedIndex + 1 - random.below(30))
  const request = { from, chunkMaxEntries: random.maybe(0.5, 1, 7), ...(key && { key }) }
  const seen = new Set<number>()
  let last: Entry<Value> | undefined
  const as = way === 'reverse' ? undefined : random.maybe(0.4, 'ndjson', 'sse')
  const open = (): AsyncIterable<Entry<Value>> => {
    // A feed ends normally when the log closes, even if it is behind, because its client resumes.
    if (as === 'ndjson' || (as === 'sse' && way === 'replay'))
      return parseLines(log.readable({ ...request, as, live: way === 'tail', highWaterMark: random.pick(500, 65_536) }))
    return way === 'tail' ? log.tail(request) : log.replay({ ...request, reverse: step < 0 })
  }
  for await (const entry of open()) {
    // A key starts again at version 1 once all of its entries are deleted.
    const isNext = (previous: Entry<Value>) =>
      key ? entry.version === previous.version! + step || entry.version === 1 : entry.index === previous.index + step
    if (last !== undefined && !isNext(last)) throw new Violation(`${by} got entry ${entry.index} after ${last.index}`)
    if (random.chance(0.05)) ledger.claim(level, { by, values: [entry.data] })
    seen.add(entry.index)
    last = entry
    await turns(slowness)
  }

  // A truncation shortens a replay, and a follower may not know of it yet.
  const cuts = way === 'tail' && log === wal ? [] : [...ledger.cuts].map(({ index }) => index)
  const to = Math.min(way === 'tail' ? log.committedIndex : committedIndex, ...cuts)
  for (let index = from; index <= to; index++)
    if (!seen.has(index) && (key === undefined || ledger.keys.get(index) === key))
      throw new Violation(`${by} ended without entry ${index}`)
}

/** A chunk of an export or a feed has whole lines. */
async function* parseLines(stream: AsyncIterable<Buffer>): AsyncGenerator<Entry<Value>> {
  for await (const chunk of stream)
    for (const [json] of chunk.toString().matchAll(/\{"index".*/g)) {
      const entry: Entry<Value> = JSON.parse(json)
      const { id, length, text } = entry.data
      if (text !== textOf(id, length)) throw new Violation(`the line of value ${id} has changed`)
      yield entry
    }
}
