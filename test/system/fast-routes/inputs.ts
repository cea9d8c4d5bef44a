import type { EntryInput } from '../../../src/common/types/entries.js'
import fc from '../../helpers/fast-check.js'

/** Keys on both sides of each condition that selects a route: ASCII, escapes in JSON, and the longest. */
export const keys = fc.oneof(
  fc.constantFrom('a', 'b', 'order-7', 'é', 'aé', '"', '\\', '\n', '\x7f', '👍', 'k'.repeat(255), 'é'.repeat(127)),
  fc.string({ unit: 'binary-ascii', minLength: 1, maxLength: 30 }),
)

/** A value that is usually absent, because most fast routes are for entries without it. */
export function rarely<T>(arbitrary: fc.Arbitrary<T>): fc.Arbitrary<T | undefined> {
  return fc.oneof({ arbitrary: fc.constant(undefined), weight: 4 }, { arbitrary, weight: 1 })
}

/** Valid entries with every kind of metadata. Some are about as large as the writer's staging buffer. */
export const entries: fc.Arbitrary<EntryInput<string>> = fc
  .record({
    data: fc.oneof(
      { arbitrary: fc.string({ unit: 'grapheme', maxLength: 20 }), weight: 4 },
      { arbitrary: fc.integer({ min: 4000, max: 4100 }).map(length => 'x'.repeat(length)), weight: 1 },
    ),
    key: fc.option(keys, { nil: undefined }),
    deletes: rarely(fc.constantFrom('key', 'earlier')),
    term: rarely(fc.nat(3)),
    timestamp: rarely(fc.nat(3)),
    headers: rarely(fc.constantFrom<Record<string, string>>({}, { b: '1', a: 'é' })),
  })
  .map(entry => ({ ...entry, deletes: entry.key === undefined ? undefined : entry.deletes }))

export const producerIds = fc.constantFrom('p', 'p', 'q', 'pp', 'é')
