import { expect, it } from 'vitest'
import { WalError } from '../../src/common/errors.js'
import { internalsOf } from '../../src/common/internals.js'
import type { LogWriter } from '../../src/engine/writing/log-writer.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { followWal, openWal } from '../../src/index.js'
import { deferred } from '../../src/util/waiters.js'
import { fakeLogger } from '../helpers/fake-logger.js'
import { turns } from '../helpers/waiting.js'

async function open() {
  const fileSystem = new SimulatedFileSystem()
  const { logger, lines } = fakeLogger()
  const wal = await openWal('/log', { fileSystem, logger })
  await wal.append('a')
  const { writer } = internalsOf(wal)!.log as unknown as { writer: LogWriter<never> }
  const fail = () => writer.fail(new WalError('WAL_FAILED', 'A background fsync failed'))

  /** Resolves when the next operation on such a file has begun. It is delayed for longer than a close() takes. */
  const delayNext = (extension = '.wal') =>
    new Promise<void>(resolve => {
      fileSystem.slow = ({ path }) => {
        if (!path.includes(extension)) return undefined
        fileSystem.slow = () => undefined
        resolve()
        return turns(100)
      }
    })

  async function expectNoIo() {
    const operations: unknown[] = []
    fileSystem.onOperation = operation => void operations.push(operation)
    // `onOperation` does not see reads.
    fileSystem.slow = operation => void operations.push(operation)
    await turns(150)
    expect(operations).toEqual([])
  }
  return { wal, fileSystem, fail, delayNext, expectNoIo, lines }
}

it('logs its failure once', async () => {
  const { wal, fail, lines } = await open()
  const error = fail()
  fail()
  await wal.close()
  const message = 'log failed, appends are rejected'
  expect(lines.filter(({ level }) => level === 'error')).toEqual([
    { level: 'error', message, directory: '/log', error },
  ])
})

it("is 'closing' until the lock is free", async () => {
  const { wal, fileSystem } = await open()
  const called = deferred<void>()
  const running = wal.consumer('c').run(() => {
    called.resolve()
    return turns(100)
  })
  await called.promise
  const closing = wal.close()
  while (wal.status !== 'closed') await turns(1)

  expect(await fileSystem.isLocked('/log/lock')).toBe(false)
  await Promise.all([closing, running])
})

it('waits for a rotation that was running when the log failed', async () => {
  const { wal, fail, delayNext, expectNoIo } = await open()
  const delayed = delayNext()
  wal.rotate().catch(() => undefined)
  await delayed
  fail()
  const closing = wal.close()
  expect(wal.status).toBe('closing')
  await closing
  await expectNoIo()
})

it('waits for a read in flight', async () => {
  const { wal, fileSystem, delayNext, expectNoIo } = await open()
  await wal.close()
  const follower = await followWal('/log', { fileSystem })
  await follower.catchUp()
  const delayed = delayNext()
  const reading = follower.get(1)
  await delayed
  await follower.close()
  expect(await Promise.race([reading, 'pending'])).toMatchObject({ index: 1 })
  await expectNoIo()
})

it.each(['get', 'replay'])('waits for a %s() that is loading an index file', async method => {
  const { wal, fileSystem, delayNext, expectNoIo } = await open()
  for (let i = 0; i < 100; i++) await wal.append('x'.repeat(10_000))
  await wal.rotate()
  await wal.close()
  const follower = await followWal('/log', { fileSystem })
  await follower.catchUp()
  const delayed = delayNext('.idx')
  const reading = Promise.allSettled([method === 'get' ? follower.get(90) : follower.replay(90).toArray()])
  await delayed
  await follower.close()
  await expectNoIo()
  await reading
})

it('reports a failure to a busy consumer and its wait, although close() follows', async () => {
  const { wal, fail } = await open()
  const called = deferred<void>()
  const running = wal.consumer('c').run((_entries, { signal }) => {
    called.resolve()
    return new Promise<void>(resolve => signal.addEventListener('abort', () => resolve()))
  })
  await called.promise
  const outcomes = Promise.allSettled([running, wal.waitForProcessed('c', 1)])
  const reason = fail()
  await wal.close()
  expect(await outcomes).toMatchObject([{ reason }, { reason }])
})
