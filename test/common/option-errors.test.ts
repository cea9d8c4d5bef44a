import { describe, expect, test } from 'vitest'
import { json, text } from '../../src/codec/encodings/encoding.js'
import type { Wal } from '../../src/common/types/log.js'
import { inspectWal } from '../../src/extensions/admin/inspect.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/simulated.js'
import { followWal } from '../../src/file-backend/follow.js'
import { openWal } from '../../src/file-backend/open.js'
import { repairWal } from '../../src/integrity/repair.js'
import { verifyWal } from '../../src/integrity/verify.js'
import { appendTo } from '../../src/streams/rxjs/append-to.js'
import { openLog } from '../helpers/open-log.js'
import { rejection } from '../helpers/waiting.js'

type Call = (value?: unknown) => unknown
/** Every call that takes options, with its name in error messages. */
const calls: [string, (wal: Wal<string>, options: never) => unknown][] = [
  ['openWal()', (_, options) => openWal('/other', options)],
  ['followWal()', (_, options) => followWal('/other', options)],
  ['inspectWal()', (_, options) => inspectWal('/other', options)],
  ['verifyWal()', (_, options) => verifyWal('/other', options)],
  ['repairWal()', (_, options) => repairWal('/other', options)],
  ['json()', (_, options) => json(options)],
  ['append()', (wal, options) => wal.append('a', options)],
  ['submit()', (wal, options) => wal.submit('a', options)],
  ['appendBatch()', (wal, options) => wal.appendBatch(['a'], options)],
  ['appendEntries()', (wal, options) => wal.appendEntries([{ data: 'a' }], options)],
  ['transaction()', (wal, options) => wal.transaction(options)],
  ['append() of a transaction', (wal, options) => wal.transaction().append('a', options)],
  ['commit()', (wal, options) => wal.transaction().commit(options)],
  ['drained()', (wal, options) => wal.drained(options)],
  ['sync()', (wal, options) => wal.sync(options)],
  ['writable()', (wal, options) => wal.writable(options)],
  ['transform()', (wal, options) => wal.transform(options)],
  ['backup()', (wal, options) => wal.backup('/copy', options)],
  ['verify()', (wal, options) => wal.verify(options)],
  ['get()', (wal, options) => wal.get(1, options)],
  ['getRange()', (wal, options) => wal.getRange(1, 1, options)],
  ['replay()', (wal, options) => wal.replay(options)],
  ['tail()', (wal, options) => wal.tail(options)],
  ['readable()', (wal, options) => wal.readable(options)],
  ['waitForCommit()', (wal, options) => wal.waitForCommit(1, options)],
  ['waitForDurable()', (wal, options) => wal.waitForDurable(1, options)],
  ['catchUp()', (wal, options) => wal.catchUp(options)],
  ['consumer()', (wal, options) => wal.consumer('a', options)],
  ['chunks()', (wal, options) => wal.consumer('a').chunks(options)],
  ['run()', (wal, options) => wal.consumer('a').run(() => {}, options)],
  ['waitForCaughtUp()', (wal, options) => wal.consumer('a').waitForCaughtUp(options)],
  ['waitForProcessed()', (wal, options) => wal.consumer('a').waitForProcessed(1, options)],
]

/** Returns the error that a call throws or rejects with. */
async function caughtError(call: Call): Promise<Error & { code?: string }> {
  return (await rejection((async () => call())())) as Error
}

describe('unknown and non-object options', () => {
  test.each(calls)('are rejected by %s', async (name, call) => {
    const wal = await openLog()
    const unknown = await caughtError(() => call(wal, { nonsense: 1 } as never))
    expect(unknown).toMatchObject({ code: 'WAL_INVALID_OPTION' })
    expect(unknown.message).toMatch(`${name} has no option 'nonsense'. Valid options: `)
    for (const noObject of [null, true, []]) {
      const error = await caughtError(() => call(wal, noObject as never))
      expect(error).toBeInstanceOf(TypeError)
      expect(error).toMatchObject({ code: 'ERR_INVALID_ARG_TYPE' })
      expect(error.message).toMatch(`${name} takes an options object, got `)
    }
    await wal.close()
  })
})

describe('argument validation', () => {
  const wrongTypes: [string, string, (wal: Wal<string>) => unknown][] = [
    ['openWal', 'directory', () => openWal(7 as never)],
    ['followWal', 'directory', () => followWal('')],
    ['inspectWal', 'directory', () => inspectWal(undefined as never)],
    ['verifyWal', 'directory', () => verifyWal(null as never)],
    ['repairWal', 'directory', () => repairWal({} as never, { strategy: 'salvage' })],
    ['backup', 'directory', wal => wal.backup('')],
    ['openWal', 'fileSystem', () => openWal('/log', { fileSystem: {} })],
    ['followWal', 'fileSystem', () => followWal('/log', { fileSystem: {} })],
    ['inspectWal', 'fileSystem', () => inspectWal('/log', { fileSystem: {} })],
    ['verifyWal', 'fileSystem', () => verifyWal('/log', { fileSystem: {} })],
    ['repairWal', 'fileSystem', () => repairWal('/log', { strategy: 'salvage', fileSystem: {} })],
    ['truncateAfter', 'index', wal => wal.truncateAfter('1' as never)],
    ['getRange', 'to', wal => wal.getRange(1, undefined as never)],
    ['appendBatch', 'entries', wal => wal.appendBatch('abc' as never)],
    ['consumer', 'name', wal => wal.consumer(7 as never)],
    ['deleteConsumer', 'name', wal => wal.deleteConsumer(7 as never)],
    ['run', 'handler', wal => wal.consumer('a').run(7 as never)],
    ['run', 'retry.attempts', wal => wal.consumer('a').run(() => {}, { retry: { attempts: '3' as never } })],
    ['seek', 'from', wal => wal.consumer('a').seek(null as never)],
    ['checkpoint', 'index', wal => wal.consumer('a').checkpoint('1' as never)],
  ]
  test.each(wrongTypes)('%s throws a TypeError naming %s', async (call, name, make) => {
    const wal = await openLog()
    const error = await caughtError(() => make(wal))
    expect(error).toBeInstanceOf(TypeError)
    expect(error).toMatchObject({ code: 'ERR_INVALID_ARG_TYPE' })
    expect(error.message).toMatch(`'${name}' of ${call}() must `)
    await wal.close()
  })

  const wrongValues: [string, string, (wal: Wal<string>) => unknown][] = [
    ['repairWal', 'strategy', () => repairWal('/log', undefined as never)],
    ['openWal', 'sync.intervalMs', () => openWal('/log', { sync: {} as never })],
    ['openWal', 'maxBatchBytes', () => openWal('/log', { maxEntryBytes: 10, maxBatchBytes: 9 })],
    ['openWal', 'transaction.timeoutMs', () => openWal('/log', { transaction: { timeoutMs: 0 } })],
    ['transaction', 'timeoutMs', wal => wal.transaction({ timeoutMs: 0 })],
    ['consumer', 'name', wal => wal.consumer('.a')],
    ['consumer', 'checkpointIntervalMs', wal => wal.consumer('a', { checkpointIntervalMs: Infinity })],
    ['seek', 'position', wal => wal.consumer('a').seek({ position: '1-1' })],
  ]
  test.each(wrongValues)('%s throws WAL_INVALID_OPTION naming %s', async (call, name, make) => {
    const wal = await openLog()
    const error = await caughtError(() => make(wal))
    expect(error).toMatchObject({ code: 'WAL_INVALID_OPTION' })
    expect(error.message).toMatch(new RegExp(`${call}\\(\\)`))
    expect(error.message).toMatch(`'${name}'`)
    await wal.close()
  })

  test('accepts Infinity as a transaction timeout', async () => {
    const fileSystem = new SimulatedFileSystem()
    const wal = await openLog(fileSystem, { transaction: { timeoutMs: Infinity } })
    for (const transaction of [wal.transaction(), wal.transaction({ timeoutMs: Infinity })]) {
      transaction.append('a')
      expect((await transaction.commit()).count).toBe(1)
    }
    await wal.close()
  })

  test('exempts a single-entry batch or transaction from maxBatchBytes', async () => {
    const fileSystem = new SimulatedFileSystem()
    const wal = await openLog(fileSystem, { maxBatchBytes: 10 })
    const large = 'x'.repeat(11)
    expect(await wal.append(large)).toBe(1)
    expect(await wal.appendBatch([large])).toMatchObject({ count: 1 })
    const transaction = wal.transaction()
    transaction.append(large)
    expect(() => transaction.append('')).toThrow(expect.objectContaining({ code: 'WAL_BATCH_TOO_LARGE' }))
    expect(await transaction.commit()).toMatchObject({ count: 1 })
    await wal.close()
  })
})

test('every call on a closed log fails with WAL_CLOSED and the directory', async () => {
  const wal = await openLog()
  await wal.append('a')
  const replay = wal.replay()
  await wal.close()
  const tries: Call[] = [
    () => wal.append('b'),
    () => wal.submit('b'),
    () => wal.get(1),
    () => wal.getSync(1),
    () => wal.transaction(),
    () => wal.consumer('a'),
    () => wal.verify(),
    () => wal.backup('/copy'),
    () => wal.truncateAfter(0),
    () => wal.sync(),
    () => replay.next(),
    () => wal.replay().next(),
  ]
  for (const each of tries) {
    const error = await caughtError(each)
    expect(error).toMatchObject({ code: 'WAL_CLOSED' })
    expect(error.message).toMatch(/^The log in \/log is closed\./)
  }
})

test('appendTo() rejects a follower with WAL_READ_ONLY', async () => {
  const fileSystem = new SimulatedFileSystem()
  const wal = await openLog(fileSystem)
  const follower = (await followWal('/log', { encoding: text(), fileSystem })) as unknown as Wal<string>
  expect(() => appendTo(follower)).toThrow(expect.objectContaining({ code: 'WAL_READ_ONLY' }))
  await follower.close()
  await wal.close()
})
