import fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { endOfDigits, integerAt, putNumber, putText, textPayload } from '../../src/codec/ndjson/data.js'
import { parseLineMetadata } from '../../src/codec/ndjson/line.js'

const bytes = Buffer.alloc(4096)
const written = (end: number) => bytes.toString('utf8', 0, end)

describe('numbers in lines', () => {
  it.each([0, 9, 10, 99, 100, 2 ** 31, 2 ** 32, 10 ** 15, Number.MAX_SAFE_INTEGER, 265476098761383900])(
    'round-trip %d',
    value => {
      expect(written(putNumber(bytes, 0, value))).toBe(String(value))
      bytes.write(`${value},`)
      const end = endOfDigits(bytes, 0, bytes.length)
      expect([end, integerAt(bytes, 0, end)]).toEqual([String(value).length, value])
    },
  )

  it('are formatted like JSON.stringify', () => {
    fc.assert(
      fc.property(fc.double({ noNaN: true, noDefaultInfinity: true }), value => {
        expect(written(putNumber(bytes, 0, value))).toBe(`${value}`)
      }),
    )
    expect(written(putNumber(bytes, 0, -0))).toBe('0')
  })
})

describe('text in lines', () => {
  const anyText = fc.oneof(
    fc.string({ unit: 'binary', maxLength: 300 }),
    fc.string({ unit: 'binary-ascii', maxLength: 300 }),
  )

  it('matches JSON.stringify and round-trips', () => {
    fc.assert(
      fc.property(anyText, text => {
        const end = putText(bytes, 0, Buffer.from(text))
        expect(written(end)).toBe(`"text":${JSON.stringify(text)}`)
        expect(textPayload(bytes, 7, end)!.toString()).toBe(text)
      }),
    )
  })

  it('is rejected if it is not valid UTF-8 or not a JSON string', () => {
    expect(putText(bytes, 0, Buffer.from([0x61, 0xff]))).toBe(-1)
    for (const bad of ['"a"b"', '"a\nb"', 'a', '"', '"a\\"', '"\\x"']) {
      const at = Buffer.from(bad, 'latin1')
      expect(textPayload(at, 0, at.length), bad).toBeUndefined()
    }
    expect(textPayload(Buffer.from([0x22, 0xed, 0xa0, 0x80, 0x22]), 0, 5)).toBeUndefined()
  })
})

describe('line metadata', () => {
  const head = (line: string) => parseLineMetadata(Buffer.from(line), 0, line.length)
  const good =
    '{"index":7,"term":3,"timestamp":1700000000000.5,"flags":3,"transactionId":"00112233aabbccdd","checksum":4294967295,"base64":"/w=="}'

  it('is parsed before each kind of data member', () => {
    expect(head(good)).toEqual({
      fields: { index: 7, term: 3, timestamp: 1700000000000.5, flags: 3, transactionId: '00112233aabbccdd' },
      checksum: 4294967295,
      key: 'base64',
      end: good.indexOf('"/w=='),
    })
    for (const key of ['data', 'text']) expect(head(good.replace('base64', key))?.key).toBe(key)
    expect(head(good.replace('"transactionId":"00112233aabbccdd",', ''))?.fields.transactionId).toBeUndefined()
    expect(head(good.replace('1700000000000.5', '-1e-7'))?.fields.timestamp).toBe(-1e-7)
  })

  it('is rejected if a character is changed or the line is truncated', () => {
    const end = good.indexOf('"/w==')
    for (let i = 0; i < end; i++) {
      expect(head(good.slice(0, i))).toBeUndefined()
      const isNumber = /[\d.]/.test(good[i]!) || (good.indexOf('0011') <= i && i < good.indexOf('0011') + 16)
      if (!isNumber) expect(head(`${good.slice(0, i)}~${good.slice(i + 1)}`), `letter ${i}`).toBeUndefined()
    }
    expect(head(good.replace('"term":3', '"term":'))).toBeUndefined()
    expect(head(good.replace('aabb', 'AABB'))).toBeUndefined()
    expect(head(good.replace('base64', 'bytes'))).toBeUndefined()
  })
})
