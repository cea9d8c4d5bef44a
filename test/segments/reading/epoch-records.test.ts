import { expect, it } from 'vitest'
import { createFormat } from '../../../src/codec/create-format.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { readEpochs } from '../../../src/segments/reading/epoch-records.js'
import { formats, headerFor } from '../../helpers/segments/segment-bytes.js'

it.each(formats)('follows epoch records backward and rejects a forward link in format %s', name => {
  const fs = new SimulatedFileSystem()
  const header = headerFor(name)
  const format = createFormat(name, header.logId)
  const [first, second] = [4096, 8192]
  const recordAt = (offset: number, previous: number) => {
    const record = { epoch: { counter: offset, id: '00112233aabbccdd', startIndex: 60 }, previous }
    return format.encodeEpoch(record, { binding: format.bind(header), offset, provenEnd: offset, previousCrc: 0 }).bytes
  }
  const read = (epochOffset: number, ofFirst: number, ofSecond: number) => {
    const bytes = Buffer.alloc(12_288)
    recordAt(first, ofFirst).copy(bytes, first)
    recordAt(second, ofSecond).copy(bytes, second)
    fs.place('/segment', bytes)
    return readEpochs(fs, format, [{ path: '/segment', header, end: { offset: bytes.length, epochOffset } }])
  }
  expect(read(second, 0, first).map(({ counter }) => counter)).toEqual([header.epoch.counter, second, first])
  expect(() => read(first, second, 0)).toThrow(expect.objectContaining({ code: 'WAL_CORRUPT', offset: first }))
})
