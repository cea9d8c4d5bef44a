import { describe, expect, it } from 'vitest'
import { allocateMemory, EntryPositions, startScan, type Window } from '../../src/codec/bytes/memory.js'
import { createFormat } from '../../src/codec/create-format.js'
import { FLAG_ENDS_BATCH, FLAG_HAS_HEADERS, type FormatName } from '../../src/codec/record/format.js'
import { storedPayload } from '../../src/codec/record/stored-payload.js'
import { encodeHeaders } from '../../src/common/entry.js'
import { WalError } from '../../src/common/errors.js'
import { headerFor } from '../helpers/segments/segment-bytes.js'

const OVERSIZED_LENGTH = Buffer.from([200, 0, 0, 0, 0x7b, 0x7d])
const withHeaderText = (text: string) => Buffer.from(storedPayload(Buffer.from('data'), { headers: Buffer.from(text) }))

/** Builds a validly checksummed commit of one entry with the headers flag and this payload. */
function windowWith(name: FormatName, stored: Uint8Array): Window {
  const [format, header] = [createFormat(name, headerFor(name).logId), headerFor(name)]
  const memory = allocateMemory(4096)
  const flags = FLAG_ENDS_BATCH | FLAG_HAS_HEADERS
  const fields = { index: header.firstIndex, term: 0, timestamp: 0, flags, transactionId: undefined }
  const end = format.writeEntry(memory, format.commitPrefixBytes, fields, stored)
  const location = { binding: format.bind(header), offset: 0, firstIndex: header.firstIndex }
  const sealed = format.frameCommit(memory, 0, end, { ...location, count: 1, provenEnd: 0, previousCrc: 0 })
  return { ...memory, start: 0, length: sealed.end }
}

/** Returns the decoded headers, the error code or the scan result. */
function outcome(name: FormatName, stored: Uint8Array): unknown {
  const [format, header] = [createFormat(name, headerFor(name).logId), headerFor(name)]
  const window = windowWith(name, stored)
  const found = new EntryPositions()
  const location = { binding: format.bind(header), offset: 0, limit: window.length, index: header.firstIndex }
  const state = startScan({ ...location, maxEntryBytes: 1000, previousCrc: undefined })
  const stop = format.scan(window, state, found)
  if (stop.kind !== 'end') return stop.kind
  try {
    return format.materialize(window, found, { from: 0, to: found.count, firstIndex: header.firstIndex })[0]?.headers
  } catch (error) {
    return error instanceof WalError ? error.code : error
  }
}

describe('an entry with the headers flag and a valid checksum', () => {
  it.each(['binary', 'ndjson'] as const)('decodes its headers (%s)', name => {
    expect(outcome(name, storedPayload(Buffer.from('data'), { headers: encodeHeaders({ a: 'b' }) }))).toEqual({
      a: 'b',
    })
  })

  it.each([
    ['a truncated length', Buffer.from([1, 2])],
    ['a length beyond the payload', OVERSIZED_LENGTH],
    ['no JSON', withHeaderText('{"a":')],
    ['an array', withHeaderText('["a"]')],
    ['nothing', withHeaderText('null')],
    ['a numeric value', withHeaderText('{"a":1}')],
    ['a nested object', withHeaderText('{"a":{"b":"c"}}')],
  ])('is reported as corrupt if its headers have %s', (_what, stored) => {
    expect(outcome('binary', stored)).toBe('WAL_CORRUPT')
    expect(outcome('ndjson', stored)).toBe('bad')
  })
})

it('names the header whose value is not a string', () => {
  expect(() => encodeHeaders({ a: 'b', offset: 7 as never })).toThrow("Header 'offset' must be a string, got 7")
})
