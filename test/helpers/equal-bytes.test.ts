import { expect, it } from 'vitest'

const bytes = (last: number) => Buffer.from([...Array(1000).fill(7), last])

it('treats byte arrays as equal only if every byte matches', () => {
  expect(bytes(1)).toEqual(bytes(1))
  expect(new Map([['file', bytes(1)]])).toStrictEqual(new Map([['file', bytes(1)]]))
  expect(bytes(1)).not.toEqual(bytes(2))
  expect(new Map([['file', bytes(1)]])).not.toEqual(new Map([['file', bytes(2)]]))
  expect(bytes(1)).not.toEqual(bytes(1).subarray(1))
  expect(bytes(1)).not.toStrictEqual(new Uint8Array(bytes(1)))
})
