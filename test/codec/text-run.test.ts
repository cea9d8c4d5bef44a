import { describe, expect, it } from 'vitest'
import { TextRun } from '../../src/codec/encodings/text-run.js'
import type { Entry } from '../../src/core/types/entries.js'

/** Creates entries in one buffer, separated by `gap` non-text bytes. */
function entriesOf(texts: readonly string[], gap: number): Entry<Buffer>[] {
  const encoded = texts.map(text => Buffer.from(text))
  const noise = Buffer.alloc(gap, 0xe9)
  const all = Buffer.concat(encoded.flatMap(bytes => [noise, bytes]))
  const own = Buffer.from(new Uint8Array(all).buffer)
  let at = 0
  return encoded.map((bytes, i) => {
    at += gap
    const data = own.subarray(at, at + bytes.length)
    at += bytes.length
    return { index: i + 1, term: 0, timestamp: 0, checksum: 0, data }
  })
}

describe('TextRun', () => {
  const ascii = ['one', '', 'a longer one, of more than a word', '{"n":1}', '\u0000\u007f', 'x'.repeat(5000)]
  const all = [...ascii, 'grün', '€', 'a🦭b', 'z'.repeat(17_000), 'last']

  it('decodes ASCII entries and skips the others, at any offset', () => {
    for (let gap = 0; gap < 9; gap++) {
      const entries = entriesOf([...all, ...all], gap)
      const run = new TextRun(entries)
      entries.forEach(({ data }, i) => {
        const text = run.at(i)
        if (text !== undefined) expect(text).toBe(data.toString('utf8'))
        // A new run starts after the long entry. The last entry may be alone in its run.
        if (ascii.includes(data.toString())) expect(text).toBeDefined()
      })
    }
  })

  it('decodes directly adjacent entries', () => {
    const entries = entriesOf(['abcd', 'efgh', 'ijklmnop'], 0)
    const run = new TextRun(entries)
    expect(entries.map((_, i) => run.at(i))).toEqual(['abcd', 'efgh', 'ijklmnop'])
  })

  it('skips entries in separate buffers', () => {
    const entries = [...entriesOf(['abcd'], 0), ...entriesOf(['efgh'], 0)]
    const run = new TextRun(entries)
    expect(entries.map((_, i) => run.at(i))).toEqual([undefined, undefined])
  })
})
