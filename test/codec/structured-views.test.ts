import { expect, test } from 'vitest'
import { structured } from '../../src/index.js'

const views = [Int32Array.of(1, 2), new BigInt64Array(40), Buffer.from('tea'), new DataView(new ArrayBuffer(3))]

test.each(views.map(view => ({ view })))('a decoded view keeps its class, and fills its buffer (%#)', ({ view }) => {
  const encoding = structured<ArrayBufferView>()
  const decoded = encoding.decode(Buffer.from(encoding.encode(view)))
  expect([decoded.constructor, decoded.buffer.byteLength]).toEqual([view.constructor, view.byteLength])
})
