import { describe, expect, it } from 'vitest'
import { WindowContent } from '../../src/codec/binary/window-content.js'
import { allocateMemory, windowOf } from '../../src/codec/bytes/memory.js'

/** Stores each payload after `gap` bytes that are no text, and pads it with zeros as the format does. */
function contentOf(payloads: readonly Buffer[], gap: number) {
  const memory = allocateMemory(1 << 17)
  memory.bytes.fill(0)
  let end = 0
  const ranges = payloads.map(payload => {
    const from = end + gap
    memory.bytes.fill(0xe9, end, from).set(payload, from)
    end = (from + payload.length + 7) & ~7
    return [from, from + payload.length] as const
  })
  return { content: new WindowContent(windowOf(memory, 0, end)), ranges }
}

describe('WindowContent', () => {
  const some = ['one', '', 'more than a word', '{"n":1}', '\u0000\u007f', 'é', 'grün', 'a🦭b', 'x'.repeat(512)]
  const texts = [...Array.from({ length: 40 }, () => some).flat(), 'z'.repeat(17_000), ...some]

  it.for([0, 1, 2, 3, 4, 5, 6, 7, 8])('decodes every text after a gap of %d bytes, in either order', gap => {
    const payloads = texts.map(text => Buffer.from(text))
    const { content, ranges } = contentOf(payloads, gap)
    expect(ranges.map(range => content.text(...range))).toEqual(texts)
    expect(ranges.toReversed().map(range => content.text(...range))).toEqual(texts.toReversed())
  })

  it('leaves to the decoder what may not be UTF-8', () => {
    const payloads = [Buffer.from([0x61, 0xff]), Buffer.from('\ufffd'), Buffer.alloc(600, 0x80)]
    const { content, ranges } = contentOf(payloads, 3)
    expect(ranges.map(range => content.text(...range))).toEqual(payloads)
  })

  it('decodes keys before, within and after a run', () => {
    const keys = Array.from({ length: 1000 }, (_, i) => String(i).repeat(1 + (i % 9)))
    const payloads = keys.map(key => Buffer.from(key))
    const { content, ranges } = contentOf(payloads, 9)
    content.text(...ranges[100]!)
    expect(ranges.map(range => content.asciiKey(...range))).toEqual(keys)
  })
})
