import { expect, test } from 'vitest'
import type { File } from '../../src/common/backend/file-system.js'
import { readFully, writeAllFully } from '../../src/file-system/transfer.js'

const MAX_INT32 = 2 ** 31 - 1

/** Has the limit of Node.js and macOS for one call, and touches no memory. */
function limitedFile() {
  const done = { end: 0 }
  async function transfer(length: number, position: number): Promise<number> {
    if (length > MAX_INT32) throw new RangeError('The value of "length" is out of range')
    expect(position).toBe(done.end)
    done.end += length
    return length
  }
  const one = (_: Uint8Array, _offset: number, length: number, position: number) => transfer(length, position)
  const sum = (buffers: readonly Uint8Array[]) => buffers.reduce((total, { length }) => total + length, 0)
  const writev = (buffers: readonly Uint8Array[], position: number) => transfer(sum(buffers), position)
  return { file: { read: one, write: one, writev } as unknown as File, done }
}

test('writes more than 2 GiB in several calls', async () => {
  const { file, done } = limitedFile()
  await writeAllFully(file, [Buffer.alloc(100), Buffer.allocUnsafeSlow(2 ** 31)], 0)
  expect(done.end).toBe(100 + 2 ** 31)
})

test('reads more than 2 GiB in several calls', async () => {
  const buffer = Buffer.allocUnsafeSlow(2 ** 31 + 100)
  expect(await readFully(limitedFile().file, buffer, buffer.length, 0)).toBe(buffer.length)
})
