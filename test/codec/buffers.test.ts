import { expect, it } from 'vitest'
import { BufferView } from '../../src/codec/bytes/buffers.js'

it('creates a view that is a Buffer, and shares the given bytes', () => {
  const bytes = Uint8Array.of(1, 2, 3, 4)
  const view = new BufferView(bytes.buffer, 1, 2)
  bytes[1] = 9
  expect(Object.getPrototypeOf(view)).toBe(Buffer.prototype)
  expect([...view]).toEqual([9, 3])
})

it("uses the view class of Node.js, and not the slower fallback or Buffer's deprecated constructor", () => {
  expect(BufferView).toBe(Reflect.get(Buffer, Symbol.species))
  expect(BufferView).not.toBe(Buffer)
})
