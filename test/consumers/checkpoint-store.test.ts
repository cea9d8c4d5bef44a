import { describe, expect, test } from 'vitest'
import { Checkpoint, type CheckpointConfig } from '../../src/consumers/checkpoint.js'
import { positionAt } from '../../src/consumers/position.js'
import { ManualClock } from '../helpers/manual-clock.js'

const epochs = [{ counter: 1, id: 'ab'.repeat(8), startIndex: 1 }]
const at = (index: number) => positionAt(index, epochs)
const soon = { withinMs: 100, keepAlive: false }
const turns = async () => {
  for (let i = 0; i < 5; i++) await new Promise(setImmediate)
}

/** A checkpoint whose store holds each position until `letGo`. */
function held() {
  const clock = new ManualClock()
  const stored: number[] = []
  const waiting: (() => void)[] = []
  const store: CheckpointConfig['store'] = {
    placeOf: name => name,
    load: () => ({ kind: 'missing' }),
    store: (_name, { position }) =>
      new Promise(resolve => {
        waiting.push(() => {
          stored.push(position.index)
          resolve()
        })
      }),
    remove: async () => undefined,
    list: () => [],
    release: async () => undefined,
  }
  const checkpoint = new Checkpoint({
    log: { durable: async () => undefined, durableIndex: 9, lastIndex: 9 } as unknown as CheckpointConfig['log'],
    history: { logId: 'log', epochs } as unknown as CheckpointConfig['history'],
    store,
    name: 'view',
    clock,
    onNoted: () => undefined,
    onStored: () => undefined,
  })
  const letGo = async () => {
    await turns()
    waiting.shift()?.()
    await turns()
  }
  return { checkpoint, clock, stored, waiting, letGo }
}

describe('a checkpoint', () => {
  test('that is noted while one is being stored is not stored with it', async () => {
    const { checkpoint, clock, stored, letGo } = held()
    const settled: number[] = []
    checkpoint.advance(at(1), soon)
    const first = checkpoint.whenStored(soon).then(() => settled.push(1))
    clock.advance(0)
    await turns()
    checkpoint.advance(at(2), soon)
    const second = checkpoint.whenStored(soon).then(() => settled.push(2))
    await letGo()
    expect([stored, settled]).toEqual([[1], [1]])
    clock.advance(100)
    await letGo()
    await Promise.all([first, second])
    expect([stored, settled]).toEqual([
      [1, 2],
      [1, 2],
    ])
  })

  test('is stored at once after a while, and within its interval when the last one is recent', async () => {
    const { checkpoint, clock, stored, waiting, letGo } = held()
    checkpoint.advance(at(1), soon)
    clock.advance(0)
    await letGo()
    checkpoint.advance(at(2), soon)
    clock.advance(99)
    await turns()
    expect([stored, waiting.length]).toEqual([[1], 0])
    clock.advance(1)
    await letGo()
    expect(stored).toEqual([1, 2])
    clock.advance(1000)
    checkpoint.advance(at(3), soon)
    clock.advance(0)
    await letGo()
    expect(stored).toEqual([1, 2, 3])
  })
})
