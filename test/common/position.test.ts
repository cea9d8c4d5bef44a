import { describe, expect, test } from 'vitest'
import { readCheckpoint } from '../../src/checkpoints/checkpoint-file.js'
import { formatPosition, lossAt, parsePosition, positionAt } from '../../src/common/position.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { TwoSlotFile } from '../../src/file-system/two-slot-file.js'

const id = (letter: string) => letter.repeat(16)
const epochs = [
  { counter: 1, id: id('a'), startIndex: 1 },
  { counter: 2, id: id('b'), startIndex: 5 },
  { counter: 4, id: id('d'), startIndex: 9 },
]

describe('a position', () => {
  test('has the epoch in which its entry was written', () => {
    expect([4, 5, 8, 9].map(index => positionAt(index, epochs).epochCounter)).toEqual([1, 2, 2, 4])
    expect(positionAt(0, epochs).epochCounter).toBe(1)
  })

  test('round-trips through its string form and rejects other strings', () => {
    const position = positionAt(7, epochs)
    expect(parsePosition(formatPosition(position))).toEqual(position)
    const unsafe = `${2 ** 53}`
    for (const text of [
      '',
      '7',
      `7-2-${id('b')}x`,
      `7-2-${id('B')}`,
      `${unsafe}-2-${id('b')}`,
      `7-${unsafe}-${id('b')}`,
    ])
      expect(parsePosition(text)).toBe(undefined)
  })
})

describe('lossAt()', () => {
  test.each([
    ['the history is intact', { index: 8, epochCounter: 2, epochId: id('b') }, undefined],
    ['a later epoch starts before the position', { index: 11, epochCounter: 2, epochId: id('b') }, [9, 11]],
    ['two later epochs start before the position', { index: 11, epochCounter: 1, epochId: id('a') }, [5, 11]],
    ['the epoch is unknown and a later one reuses the index', { index: 9, epochCounter: 3, epochId: id('c') }, [9, 9]],
    ['the epoch has a different id', { index: 8, epochCounter: 2, epochId: id('x') }, [5, 8]],
    ['the epoch is newer than the log', { index: 12, epochCounter: 5, epochId: id('e') }, [9, 12]],
    [
      'the epoch is newer than the log and the index is in the oldest epoch',
      { index: 3, epochCounter: 5, epochId: id('e') },
      [3, 3],
    ],
    ['the epoch starts after the index', { index: 4, epochCounter: 4, epochId: id('d') }, [4, 4]],
  ])('%s', (_case, position, lost) => {
    const loss = lossAt(position, epochs)
    expect(loss && [loss.firstIndex, loss.lastIndex]).toEqual(lost)
  })
})

describe('a checkpoint file', () => {
  test.each([
    ['index', 16],
    ['epoch', 24],
  ])('is corrupt if its %s is not a safe integer, despite a valid checksum', async (_what, at) => {
    const fs = new SimulatedFileSystem()
    await fs.createDirectory('/log')
    const payload = Buffer.alloc(48)
    payload.writeBigUInt64LE(2n ** 53n, at)
    const file = await TwoSlotFile.create(fs, '/log/view', 'WALRUSCP', payload, { sync: true })
    await file.close()
    expect(readCheckpoint(fs, '/log/view')).toMatchObject({ kind: 'unusable', error: { code: 'WAL_CORRUPT' } })
  })
})

const epochsAt = (starts: number[]) => starts.map((startIndex, i) => ({ counter: i + 1, id: '', startIndex }))

test('positionAt() takes the last epoch that starts at or before the index, although truncations reorder the starts', () => {
  const epochs = epochsAt([1, 5, 8, 3, 6, 6, 9, 7])
  const counters = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9].map(index => positionAt(index, epochs).epochCounter)
  expect(counters).toEqual([1, 1, 1, 4, 4, 4, 6, 8, 8, 8])
})

test('positionAt() does not examine every epoch on each call', () => {
  let reads = 0
  const epochs = Array.from({ length: 2000 }, (_, i) => ({
    counter: i + 1,
    id: '',
    get startIndex() {
      reads++
      return i + 1
    },
  }))
  positionAt(1, epochs)
  reads = 0
  expect(positionAt(2, epochs).epochCounter).toBe(2)
  expect(reads).toBeLessThan(20)
})
