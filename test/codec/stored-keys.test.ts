import { expect, test } from 'vitest'
import { ENTRY_HEADER_BYTES, visitKeys as visitStoredKeys } from '../../src/codec/binary/entry.js'
import { allocateMemory, EntryPositions } from '../../src/codec/bytes/memory.js'
import { FLAG_HAS_FIRST_VERSION, FLAG_HAS_KEY } from '../../src/codec/record/format.js'
import { splitPayload, storedPayload } from '../../src/codec/record/stored-payload.js'
import fc from '../helpers/fast-check.js'

/** The keys that the fast path finds in one entry, or undefined if it declines. */
function visitKeys(stored: Buffer, flags: number) {
  const window = { ...allocateMemory(512), start: 0, length: 512 }
  window.bytes.fill('a').set(stored, ENTRY_HEADER_BYTES)
  window.words.set([0, stored.length, flags])
  const found = new EntryPositions()
  found.push(0)
  const visited: object[] = []
  const onKey = (bytes: Buffer, at: number, _index: number, version: number) =>
    visited.push({ key: bytes.subarray(at + 1, at + 1 + bytes[at]!).toString('hex'), version })
  try {
    visitStoredKeys(window, found, 1, { onKey, onEntry: () => undefined })
  } catch (error) {
    expect(error).toMatchObject({ code: 'WAL_CORRUPT' })
  }
  return visited.length > 0 ? visited : undefined
}

const payload = (firstVersion?: number) => storedPayload(Buffer.from('{}'), { key: 'key', version: 1, firstVersion })

test('the key scan reads a plain key in place, and leaves a deletion to the decoder', () => {
  expect(visitKeys(payload(), FLAG_HAS_KEY)).toEqual([{ key: '6b6579', version: 1 }])
  expect(visitKeys(payload(2), FLAG_HAS_KEY | FLAG_HAS_FIRST_VERSION)).toBeUndefined()
})

test('the key scan accepts no key that the decoder would reject or read differently', () => {
  const change = fc.tuple(fc.nat(13), fc.constantFrom(0, 1, 5, 6, 0x7f, 0x80, 0xff), fc.integer({ min: 6, max: 20 }))
  const property = fc.property(change, ([at, byte, length]) => {
    const stored = payload()
      .fill(byte, at, at + 1)
      .subarray(0, length)
    const visited = visitKeys(stored, FLAG_HAS_KEY)
    if (visited === undefined) return
    const { key, version } = splitPayload(stored, FLAG_HAS_KEY)!
    expect(visited).toEqual([{ key: Buffer.from(key!).toString('hex'), version }])
  })
  fc.assert(property, { numRuns: 2000 })
})
