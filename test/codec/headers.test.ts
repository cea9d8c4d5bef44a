import { describe, expect, it } from 'vitest'
import { allocateMemory, EntryPositions, startScan, type Window } from '../../src/codec/bytes/memory.js'
import { createFormat } from '../../src/codec/create-format.js'
import { FLAG_ENDS_BATCH, FLAG_HAS_HEADERS, type FormatName } from '../../src/codec/record/format.js'
import { storedPayload } from '../../src/codec/record/stored-payload.js'
import { encodeHeaders } from '../../src/core/entry.js'
import { WalError } from '../../src/core/errors.js'
import { headerFor } from './segment-bytes.js'

const LENGTH_OF_MORE = Buffer.from([200, 0, 0, 0, 0x7b, 0x7d])
const none = (text: string) => Buffer.from(storedPayload(Buffer.from('data'), { headers: Buffer.from(text) }))

/** A window with one commit of one entry that has flag 4 and stores this: whole by all its checksums. */
function windowWith(name: FormatName, stored: Uint8Array): Window {
  const [format, header] = [createFormat(name, headerFor(name).logId), headerFor(name)]
  const memory = allocateMemory(4096)
  const flags = FLAG_ENDS_BATCH | FLAG_HAS_HEADERS
  const fields = { index: header.firstIndex, term: 0, timestamp: 0, flags, transactionId: undefined }
  const end = format.writeEntry(memory, format.commitPrefixBytes, fields, stored)
  const place = { binding: format.bind(header), offset: 0, firstIndex: header.firstIndex }
  const sealed = format.sealCommit(memory, 0, end, { ...place, count: 1, provenEnd: 0, previousCrc: 0 })
  return { ...memory, start: 0, length: sealed.end }
}

/** The headers that are read, the code of what is thrown, or why nothing is found. */
function outcome(name: FormatName, stored: Uint8Array): unknown {
  const [format, header] = [createFormat(name, headerFor(name).logId), headerFor(name)]
  const window = windowWith(name, stored)
  const found = new EntryPositions()
  const place = { binding: format.bind(header), offset: 0, limit: window.length, index: header.firstIndex }
  const state = startScan({ ...place, maxEntryBytes: 1000, previousCrc: undefined })
  const stop = format.scan(window, state, found)
  if (stop.kind !== 'end') return stop.kind
  try {
    return format.materialize(window, found, { from: 0, to: found.count, firstIndex: header.firstIndex })[0]?.headers
  } catch (error) {
    return error instanceof WalError ? error.code : error
  }
}

describe('an entry that says it has headers, and is whole by its checksum', () => {
  it.each(['binary', 'ndjson'] as const)('has them, format %s', name => {
    expect(outcome(name, storedPayload(Buffer.from('data'), { headers: encodeHeaders({ a: 'b' }) }))).toEqual({
      a: 'b',
    })
  })

  it.each([
    ['no room for their length', Buffer.from([1, 2])],
    ['a length of more than there is', LENGTH_OF_MORE],
    ['no JSON', none('{"a":')],
    ['an array', none('["a"]')],
    ['nothing', none('null')],
    ['a number among them', none('{"a":1}')],
    ['an object among them', none('{"a":{"b":"c"}}')],
  ])('is damage of another program where it holds %s: no crash, no entry without them', (_what, stored) => {
    expect(outcome('binary', stored)).toBe('WAL_CORRUPT')
    expect(outcome('ndjson', stored)).toBe('bad')
  })
})

it('a header that is no string is refused by its name', () => {
  expect(() => encodeHeaders({ a: 'b', offset: 7 as never })).toThrow("Header 'offset' must be a string, got 7")
})
