import { expect } from 'vitest'
import { json } from '../../../src/codec/encodings/encoding.js'
import type { EntryMetadata } from '../../../src/common/types/entries.js'
import type { Wal } from '../../../src/common/types/log.js'
import { aggregates } from '../../../src/event-sourcing/aggregates/aggregates.js'
import { command } from '../../../src/event-sourcing/aggregates/command.js'
import fc from '../fast-check.js'

/** `saw` is the state that the command decided on. */
export type Event = { id: string; saw?: string; bad?: bigint }

export const history = {
  initial: () => '',
  evolve(state: string, { id }: Event, { key, version }: { key: string; version: number }) {
    if (id.startsWith('poison')) throw new Error('poison')
    return `${state} ${key}${version}:${id}`
  },
}

/** Also checks that every stored command was decided on the entries that precede it. */
export async function freshReplay(wal: Wal<Event>, key: string) {
  let state = ''
  const entries = await wal.replay({ key }).toArray()
  // A command that precedes a snapshot was decided on entries that are now deleted.
  const trimmedAt = entries.findLast(({ data }) => data.id.startsWith('trim'))?.index ?? 0
  for (const entry of entries) {
    if (entry.index > trimmedAt) expect(entry.data.saw ?? state).toBe(state)
    state = history.evolve(state, entry.data, { key, version: entry.version! })
  }
  return { state, version: await wal.version(key) }
}

const outcome = (result: Promise<unknown>) => result.catch(error => error.code ?? error)
const writes = ['update', 'update', 'command', 'empty', 'refuse', 'poison', 'invalid', 'direct', 'load'] as const
type Operation = (typeof writes)[number] | 'truncateAfter' | 'truncateBefore' | 'reset' | 'deleteKey' | 'trim'

const upcasts = {
  version: (value: unknown, { version }: EntryMetadata) => ({
    ...(value as Event),
    id: `${(value as Event).id}v${version}`,
  }),
  checksum: (value: unknown, { checksum }: EntryMetadata) => ({
    ...(value as Event),
    id: `${(value as Event).id}c${checksum}`,
  }),
}

/** Runs rounds of concurrent operations on one log, and compares every key with a fresh replay after each round. */
export async function checkAgainstReplay(
  open: (encoding: ReturnType<typeof json<Event>>) => Promise<Wal<Event>>,
  { truncations, numRuns, snapshots }: { truncations: readonly Operation[]; numRuns: number; snapshots?: string },
): Promise<void> {
  const step = fc.tuple(fc.constantFrom<Operation>(...writes, ...truncations), fc.constantFrom('a', 'b'), fc.nat(3))
  const rounds = fc.array(fc.array(step, { minLength: 1, maxLength: 8 }), { minLength: 4, maxLength: 8 })
  const upcast = fc.constantFrom(undefined, upcasts.version, upcasts.checksum)
  const property = fc.asyncProperty(
    rounds,
    upcast,
    fc.constantFrom(0, 1, 10, 10),
    async (rounds, upcast, maxCached) => {
      await using wal = await open(json<Event>({ upcast }))
      const store = aggregates(wal, { ...history, maxCached, snapshots })
      const refused = new Error('refused')
      let ids = 0
      const run = (operation: Operation, key: string, n: number): Promise<unknown> => {
        const id = `${ids++}`
        const actions = {
          update: () => store.update(key, saw => [{ id, saw }]),
          command: () =>
            command(wal, async ({ load, append }) => {
              const saw = await load(store, key)
              await new Promise(done => setTimeout(done, n))
              append(key, { id, saw })
              append(key === 'a' ? 'b' : 'a', { id })
            }),
          empty: () => store.update(key, () => []),
          refuse: () =>
            store.update(key, () => {
              throw refused
            }),
          poison: () => store.update(key, () => [{ id }, { id: 'poison' }]),
          invalid: () => store.update(key, () => [{ id }, { id, bad: 1n }]),
          direct: () => wal.append({ id }, { key }),
          deleteKey: () => wal.deleteKey(key, { id: 'poison' }),
          trim: () => wal.append({ id: `trim${id}` }, { key, deletes: 'earlier' }),
          load: () => store.load(key),
          truncateAfter: () => wal.truncateAfter(Math.max(wal.firstIndex - 1, wal.lastIndex - n)),
          truncateBefore: () =>
            wal.truncateBefore(Math.max(wal.firstIndex, wal.committedIndex + 1 - n), { keepHeld: false }),
          reset: () => wal.reset(wal.firstIndex + n),
        }
        return actions[operation]()
      }
      let hasTruncated = false
      for (const round of rounds) {
        hasTruncated ||= round.some(([operation]) => truncations.includes(operation))
        const results = await Promise.allSettled(round.map(step => run(...step)))
        for (const [i, [operation, key]] of hasTruncated ? [] : round.entries()) {
          const result = results[i]!
          expect(result.status).toBe(['refuse', 'poison', 'invalid'].includes(operation) ? 'rejected' : 'fulfilled')
          if (result.status === 'rejected' || operation === 'direct' || operation === 'command') continue
          const { state, version } = result.value as { state: string; version: number }
          expect(state.split(' ')).toEqual((await freshReplay(wal, key)).state.split(' ').slice(0, version + 1))
        }
        for (const key of ['a', 'b'])
          expect(await outcome(store.load(key))).toEqual(await outcome(freshReplay(wal, key)))
      }
    },
  )
  await fc.assert(property, { numRuns })
}
