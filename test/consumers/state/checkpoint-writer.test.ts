import { describe, expect, test, vi } from 'vitest'
import type { RemoteCheckpointStore } from '../../../src/common/backend/checkpoint-store.js'
import { WalError } from '../../../src/common/errors.js'
import { at, openParts, storeAt } from '../../helpers/consumers/checkpoint-parts.js'
import { turns } from '../../helpers/waiting.js'

/** A checkpoint whose writes stay pending until `completeWrite()`. */
function setup(overrides: Partial<RemoteCheckpointStore> = {}, isHandedOver = false) {
  const stored: number[] = []
  const waiting: (() => void)[] = []
  const store = storeAt(undefined, {
    store: (_name, { position }) =>
      new Promise(resolve => {
        waiting.push(() => {
          stored.push(position.index)
          resolve()
        })
      }),
    ...overrides,
  })
  const { checkpoint, writer, clock } = openParts(store, { isHandedOver })
  const completeWrite = async () => {
    await turns()
    waiting.shift()?.()
    await turns()
  }
  return { checkpoint, writer, clock, stored, waiting, completeWrite }
}

describe('CheckpointWriter', () => {
  test('does not resolve a flush with a write that started before it', async () => {
    const { checkpoint, writer, clock, stored, completeWrite } = setup()
    const settled: number[] = []
    checkpoint.advance(at(1))
    const first = writer.flush().then(() => settled.push(1))
    clock.advance(0)
    await turns()
    checkpoint.advance(at(2))
    const second = writer.flush().then(() => settled.push(2))
    await completeWrite()
    expect([stored, settled]).toEqual([[1], [1]])
    clock.advance(100)
    await completeWrite()
    await Promise.all([first, second])
    expect([stored, settled]).toEqual([
      [1, 2],
      [1, 2],
    ])
  })

  test('writes immediately after an idle period, then once per interval', async () => {
    const { checkpoint, clock, stored, waiting, completeWrite } = setup()
    checkpoint.advance(at(1))
    clock.advance(0)
    await completeWrite()
    checkpoint.advance(at(2))
    clock.advance(99)
    await turns()
    expect([stored, waiting.length]).toEqual([[1], 0])
    clock.advance(1)
    await completeWrite()
    expect(stored).toEqual([1, 2])
    clock.advance(1000)
    checkpoint.advance(at(3))
    clock.advance(0)
    await completeWrite()
    expect(stored).toEqual([1, 2, 3])
  })

  test.each([
    ['a shared store', { reload: async () => undefined }, false],
    ['a directory', {}, true],
  ])('does not retry after close() in %s, where another process may continue', async (_, methods, isHandedOver) => {
    const store = () => Promise.reject(new WalError('WAL_IO', 'no answer'))
    const { checkpoint, writer, clock } = setup({ store, ...methods }, isHandedOver)
    checkpoint.advance(at(1))
    await expect(writer.flush()).rejects.toThrow('no answer')
    expect(clock.delays()).toEqual([1000])
    await expect(writer.close()).rejects.toThrow('no answer')
    expect(clock.delays()).toEqual([])
  })
})

describe.each([
  ["the log's own store", false],
  ['a directory', true],
])('after a failed close() in %s', (_, isHandedOver) => {
  test('keeps the position, and tries once more when the log closes', async () => {
    const store = storeAt(4)
    const { checkpoint, writer } = openParts(store, { isHandedOver })
    vi.spyOn(store, 'store').mockRejectedValueOnce(new WalError('WAL_IO', 'no answer'))
    checkpoint.advance(at(6))
    await expect(writer.close()).rejects.toThrow('no answer')
    expect(store.load('view')).toMatchObject({ position: at(4) })

    await writer.end()
    expect(store.load('view')).toMatchObject({ position: at(6) })
  })
})
