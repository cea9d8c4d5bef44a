import { expect, it } from 'vitest'
import { type DataKey, dataMember, decodeData } from '../../src/codec/ndjson/data.js'
import fc from '../helpers/fast-check.js'

const keyOf = (member: string) => Object.keys(JSON.parse(`{${member}}`))[0] as DataKey

it.each(['1', ' null\t', '"\\ud800"', '"\u2028é"', '{"a":1,"a":2}', '12345678901234567890'])(
  'stores the JSON text %s inline and unchanged',
  text => expect(dataMember(Buffer.from(text), false)).toBe(`"data":${text}`),
)

it('stores as base64 what is not one line of valid UTF-8 JSON', () => {
  const texts = ['', '1,2', '[3', '1 2', '\ufeff1', '[1,\n2]', '1\r'].map(text => Buffer.from(text))
  for (const data of [...texts, Buffer.from('22ff22', 'hex'), Buffer.from('22eda08022', 'hex')])
    expect(keyOf(dataMember(data, false)), data.toString('hex')).toBe('base64')
})

it('stores any bytes on one line and decodes them again', () => {
  const text = fc.oneof(fc.json(), fc.string({ unit: 'binary' })).map(value => Buffer.from(value))
  const bytes = fc.uint8Array().map(value => Buffer.from(value))
  fc.assert(
    fc.property(fc.oneof(text, bytes), fc.boolean(), (data, isText) => {
      const member = dataMember(data, isText)
      const key = keyOf(member)
      expect(member).not.toMatch(/[\n\r]/)
      expect(decodeData(key, Buffer.from(member.slice(`"${key}":`.length)))).toEqual(data)
    }),
  )
})
