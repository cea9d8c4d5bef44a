import { expect, it } from 'vitest'
import { needsOwnBytes } from '../../src/codec/encodings/encoding.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { bytes, json, openWal, structured, text } from '../../src/index.js'

const encoding = { name: 'view', encode: (data: Buffer) => data, decode: (stored: Buffer) => stored.subarray() }

it.each([{}, { key: 'k' }, { keyPrefix: 'k' }])('hides changes to a decoded value from other tails: %o', async only => {
  const wal = await openWal('/log', { encoding, fileSystem: new SimulatedFileSystem() })
  const reads = [wal.tail(only).next(), wal.tail(only).next()]
  await wal.append(Buffer.from('same'), { key: 'k' })
  const [first, second] = await Promise.all(reads)

  first!.value!.data.fill(0)
  expect(second!.value!.data.toString()).toBe('same')
  await wal.close()
})

it('copies for a custom decode() only', () => {
  expect([bytes(), text(), json(), structured()].filter(needsOwnBytes)).toEqual([])
  expect(needsOwnBytes({ ...structured(), decode: encoding.decode })).toBe(true)
})
