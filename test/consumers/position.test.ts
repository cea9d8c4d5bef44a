import { describe, expect, test } from 'vitest'
import { readCheckpoint } from '../../src/consumers/checkpoint-file.js'
import { formatPosition, lossAt, parsePosition, positionAt } from '../../src/consumers/position.js'
import { TwoSlotFile } from '../../src/file-system/two-slot-file.js'
import { SimulatedFileSystem } from '../../src/testing/index.js'

const id = (letter: string) => letter.repeat(16)
/** Epoch 1 from entry 1 on, 2 from 5, 4 from 9. */
const epochs = [
  { counter: 1, id: id('a'), startIndex: 1 },
  { counter: 2, id: id('b'), startIndex: 5 },
  { counter: 4, id: id('d'), startIndex: 9 },
]

describe('the position behind an entry', () => {
  test('names the epoch the entry is of, from its first index on', () => {
    expect([4, 5, 8, 9].map(index => positionAt(index, epochs).epochCounter)).toEqual([1, 2, 2, 4])
    expect(positionAt(0, epochs).epochCounter).toBe(1)
  })

  test('is read as it was written, and nothing else is read', () => {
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

describe('what a position counts as read and the log no longer has', () => {
  test.each([
    ['all of it stands', { index: 8, epochCounter: 2, epochId: id('b') }, undefined],
    ['a later epoch began below it', { index: 11, epochCounter: 2, epochId: id('b') }, [9, 11]],
    [
      'two later epochs began below it: the lower one counts',
      { index: 11, epochCounter: 1, epochId: id('a') },
      [5, 11],
    ],
    ['its epoch is forgotten, and a later one began below it', { index: 9, epochCounter: 3, epochId: id('c') }, [9, 9]],
    ['its epoch has another id here', { index: 8, epochCounter: 2, epochId: id('x') }, [5, 8]],
    ['its epoch is newer than any here', { index: 12, epochCounter: 5, epochId: id('e') }, [9, 12]],
    [
      'its epoch is newer than any here, at an entry that every copy has',
      { index: 3, epochCounter: 5, epochId: id('e') },
      [3, 3],
    ],
    ['its epoch is one of an entry further on', { index: 4, epochCounter: 4, epochId: id('d') }, [4, 4]],
  ])('%s', (_case, position, lost) => {
    const loss = lossAt(position, epochs)
    expect(loss && [loss.firstIndex, loss.lastIndex]).toEqual(lost)
  })
})

describe('the file of a checkpoint', () => {
  test.each([
    ['index', 16],
    ['epoch', 24],
  ])('whose %s is no safe integer is damaged, for all its good checksum', async (_what, at) => {
    const fs = new SimulatedFileSystem()
    await fs.createDirectory('/log')
    const payload = Buffer.alloc(48)
    payload.writeBigUInt64LE(2n ** 53n, at)
    const file = await TwoSlotFile.create(fs, '/log/view', 'WALRUSCP', payload, { sync: true })
    await file.close()
    expect(readCheckpoint(fs, '/log/view')).toMatchObject({ kind: 'unusable', error: { code: 'WAL_CORRUPT' } })
  })
})
