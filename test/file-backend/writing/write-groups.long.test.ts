import { expect, onTestFinished, test } from 'vitest'
import { sizes } from '../../../src/common/tuning.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import type { SimulatedOperation } from '../../../src/extensions/testing/simulation/operation.js'
import type { FileCommit } from '../../../src/file-backend/writing/file-commit.js'
import { selectWriteGroup } from '../../../src/file-backend/writing/file-writer.js'
import { collectEntries } from '../../helpers/log-fixture.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { type BytesWal, type LogOptions, openBytes } from '../../helpers/open-log.js'

const COMMIT_BYTES = 2000
const ENTRIES = 110

async function opened(options: LogOptions): Promise<{ wal: BytesWal; fs: SimulatedFileSystem }> {
  const fs = new SimulatedFileSystem()
  const tuning = { ...sizes, commitMaxBytes: COMMIT_BYTES }
  const wal = await openBytes(fs, { ...options, clock: new ManualClock(), tuning })
  onTestFinished(() => wal.close().catch(() => undefined))
  return { wal, fs }
}

function watch(fs: SimulatedFileSystem): SimulatedOperation[] {
  const operations: SimulatedOperation[] = []
  fs.onOperation = operation => {
    if (operation.path.endsWith('.wal')) operations.push(operation)
  }
  return operations
}

test('a write group takes half of the closed commits and stops at a rotation', () => {
  const commit = (part: object = {}) => ({ end: 100, rotateBefore: false, ...part }) as FileCommit
  const [first, second, third, fourth] = [commit(), commit(), commit(), commit()]
  const next = commit({ rotateBefore: true })
  expect(selectWriteGroup(first!, [first!, second!, third!, fourth!], undefined)).toEqual([first, second])
  expect(selectWriteGroup(first!, [first!, next, third!, fourth!], undefined)).toEqual([first])
  expect(selectWriteGroup(first!, [first!, second!, next, fourth!], undefined)).toHaveLength(1)
  expect(selectWriteGroup(first!, [first!, second!, third!, fourth!], second)).toEqual([first])
  // A rotation before the first commit does not split the group.
  expect(selectWriteGroup(next, [next, second!, third!], undefined)).toEqual([next, second])
})

const data = (i: number) => Buffer.alloc(100 + (i % 7), i)

test.each([true, false])('queued commits share writes and fsyncs (O_DSYNC: %s)', async dsync => {
  const { wal, fs } = await opened({ dsync })
  const operations = watch(fs)
  await Promise.all(Array.from({ length: ENTRIES }, (_, i) => wal.append(data(i))))
  expect(wal.stats().commits).toBeGreaterThan(7)
  // Each write takes half of the queue.
  expect(operations.filter(({ kind }) => kind === 'write').length).toBeLessThanOrEqual(4)
  expect(operations.filter(({ kind }) => kind === 'sync').length).toBeLessThanOrEqual(dsync ? 0 : 4)
  const entries = await collectEntries(wal.replay())
  expect(entries.map(entry => entry.data)).toEqual(Array.from({ length: ENTRIES }, (_, i) => data(i)))
})

test.each([true, false])(
  'power loss during a write group leaves a prefix of its commits (O_DSYNC: %s)',
  async dsync => {
    for (let seed = 1; seed <= 60; seed++) {
      const { wal, fs } = await opened({ dsync })
      await wal.append('first')
      fs.crashAt(fs.operations + 1)
      const lost = Promise.allSettled(Array.from({ length: ENTRIES }, (_, i) => wal.append(data(i))))
      await new Promise(resolve => setTimeout(resolve, 2))
      const after = await openBytes(fs.crash({ seed }), { clock: new ManualClock() })
      const entries = await collectEntries(after.replay())
      expect(entries[0]!.data.toString()).toBe('first')
      expect(entries.slice(1).map(entry => entry.data)).toEqual(entries.slice(1).map((_, i) => data(i)))
      await after.close()
      await lost
    }
  },
)

test('a short write continues at the correct offset', async () => {
  const { wal, fs } = await opened({ dsync: false })
  await wal.append('first')
  const isWrite = ({ kind, path }: SimulatedOperation) => kind === 'write' && path.endsWith('.wal')
  fs.failNth(1, { filter: isWrite, shortWrite: 3 * COMMIT_BYTES + 123 })
  await Promise.all(Array.from({ length: ENTRIES }, (_, i) => wal.append(data(i))))
  await wal.close()
  const again = await openBytes(fs, { clock: new ManualClock() })
  expect(await collectEntries(again.replay())).toHaveLength(ENTRIES + 1)
  await again.close()
})
