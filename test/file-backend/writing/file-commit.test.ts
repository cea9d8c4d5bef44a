import { describe, expect, test } from 'vitest'
import { BinaryFormat } from '../../../src/codec/binary/binary.js'
import { allocateMemory } from '../../../src/codec/bytes/memory.js'
import { FLAG_ENDS_BATCH } from '../../../src/codec/record/format.js'
import { FileCommit } from '../../../src/file-backend/writing/file-commit.js'

const format = new BinaryFormat('00'.repeat(16))

/** A commit of entries 5 to 14. */
function createCommit(): FileCommit {
  const commit = new FileCommit(
    allocateMemory(4096),
    { prefix: format.commitPrefixBytes, limit: 4096, capacity: 1 },
    {
      firstIndex: 5,
      rotateBefore: false,
      acceptedAt: 0,
    },
  )
  for (let index = 5; index < 15; index++) {
    commit.offsets.push(commit.end)
    const fields = { index, term: index, timestamp: 0, flags: FLAG_ENDS_BATCH, transactionId: undefined }
    commit.end = format.writeEntry(commit.memory, commit.end, fields, Buffer.from(`${index}`))
    commit.count++
  }
  return commit
}

describe('a pending commit', () => {
  test('resolves each waiter once with its own value', async () => {
    const commit = createCommit()
    const range = { firstIndex: 6, lastIndex: 7, count: 2 }
    const waits = [commit.wait(5), commit.wait(range), commit.waitShared()]
    commit.resolve()
    commit.reject(new Error('too late'))
    expect(await Promise.all(waits)).toEqual([5, range, undefined])
  })

  test('returns the same promise from every waitShared() call', () => {
    const commit = createCommit()
    expect(commit.waitShared()).toBe(commit.waitShared())
  })

  test('rejects every waiter', async () => {
    const commit = createCommit()
    const waits = [commit.wait(8), commit.wait({ firstIndex: 9, lastIndex: 10, count: 2 }), commit.waitShared()]
    commit.reject('gone')
    commit.resolve()
    expect(await Promise.allSettled(waits)).toEqual(Array(3).fill({ status: 'rejected', reason: 'gone' }))
  })
})
