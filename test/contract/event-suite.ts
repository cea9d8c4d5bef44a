import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { describe, expect, onTestFinished, test } from 'vitest'
import type { WalEvents } from '../../src/common/types/events.js'
import type { Wal } from '../../src/common/types/log.js'
import { fileLogTest, fill, type SimulatedFixtureFactory } from '../helpers/log-fixture.js'
import { turns, until, walError } from '../helpers/waiting.js'

/** Records every event that the log emits. */
function recordEvents(wal: Wal<string>): [string, unknown][] {
  const events: [string, unknown][] = []
  const names: (keyof WalEvents)[] = [
    'commit',
    'rotate',
    'remove',
    'truncate',
    'pause',
    'resume',
    'fail',
    'drain',
    'close',
  ]
  for (const name of names) wal.on(name, (...args: unknown[]) => events.push([name, args[0]]))
  return events
}

function recordChannel(channel: string): unknown[] {
  const events: unknown[] = []
  const listener = (message: unknown) => events.push(message)
  subscribe(channel, listener)
  onTestFinished(() => {
    unsubscribe(channel, listener)
  })
  return events
}

/** Captures uncaught exceptions and unhandled rejections for the rest of the test. */
function catchUncaught(): unknown[] {
  const caught: unknown[] = []
  for (const event of ['uncaughtException', 'unhandledRejection'] as const) {
    const others = process.listeners(event as 'uncaughtException')
    process.removeAllListeners(event)
    const listener = (error: unknown) => caught.push(error)
    process.on(event as 'uncaughtException', listener)
    onTestFinished(() => {
      process.removeAllListeners(event)
      for (const other of others) process.on(event as 'uncaughtException', other)
    })
  }
  return caught
}

export function eventSuite(createFixture: SimulatedFixtureFactory): void {
  const fileTest = fileLogTest(createFixture)

  describe('events', () => {
    test('commit precedes the truncation that removes its entries', async () => {
      const wal = await createFixture().open()
      const events = recordEvents(wal)
      await Promise.all([wal.appendBatch(['a', 'b', 'c']), wal.truncateAfter(1)])
      await turns(3)
      expect(events).toMatchObject([
        ['commit', { lastIndex: 3 }],
        ['truncate', { lastIndex: 1 }],
        ['drain', undefined],
      ])
    })

    test('commit is emitted once per commit, after its appends resolve', async () => {
      const wal = await createFixture().open()
      const order: string[] = []
      wal.on('commit', ({ firstIndex, lastIndex }) => order.push(`commit ${firstIndex} to ${lastIndex}`))
      const calls = [wal.append('a'), wal.append('b'), wal.waitForCommit(2)].map((call, i) =>
        call.then(() => order.push(`promise ${i + 1}`)),
      )
      await Promise.all(calls)
      await turns()
      expect(order).toEqual(['promise 1', 'promise 2', 'promise 3', 'commit 1 to 2'])
    })

    fileTest('each event carries its documented payload', async () => {
      const fixture = createFixture()
      const wal = await fixture.open()
      const events = recordEvents(wal)
      const next = async () => {
        await until(() => events.length > 0)
        return events.splice(0)
      }
      await fill(wal, 5)
      expect(await next()).toMatchObject([['commit', { firstIndex: 1, lastIndex: 5, bytes: expect.any(Number) }]])
      await wal.rotate()
      expect(await next()).toMatchObject([
        ['rotate', { sealed: { id: 1, entries: 5, sealed: true }, opened: { id: 2, entries: 0, sealed: false } }],
      ])
      await fill(wal, 5)
      await next()
      await wal.truncateBefore(7)
      expect(await next()).toMatchObject([
        ['remove', { segment: { id: 1 }, reason: 'truncate' }],
        ['truncate', { side: 'before' }],
      ])
      await wal.truncateAfter(8)
      await turns()
      expect((await next()).slice(-2)).toMatchObject([
        ['truncate', { side: 'after' }],
        ['drain', undefined],
      ])
      await wal.reset(100)
      await turns()
      expect((await next()).slice(-2)).toMatchObject([
        ['truncate', { side: 'reset' }],
        ['drain', undefined],
      ])
      fixture.setDisk('full')
      const pending = wal.append('held')
      expect(await next()).toMatchObject([['pause', { error: { code: 'WAL_NO_SPACE' } }]])
      fixture.setDisk('ok')
      await wal.resume()
      await pending
      expect((await next()).map(([name]) => name).sort()).toEqual(['commit', 'resume'])
      fixture.setDisk('broken')
      await walError(wal.append('lost'), 'WAL_FAILED')
      expect(await next()).toMatchObject([['fail', { error: { code: 'WAL_FAILED' } }]])
      await wal.close()
      expect(await next()).toEqual([['close', undefined]])
    })

    test('a log failure without listeners does not throw', async () => {
      const fixture = createFixture()
      const wal = await fixture.open()
      const caught = catchUncaught()
      fixture.setDisk('broken')
      await walError(wal.append('lost'), 'WAL_FAILED')
      await wal.close()
      await turns()
      expect(caught).toEqual([])
    })

    test('a failed submit() does not cause an unhandled rejection', async () => {
      const fixture = createFixture()
      const wal = await fixture.open()
      const caught = catchUncaught()
      fixture.setDisk('broken')
      wal.submit('lost')
      await until(() => wal.status === 'failed')
      await turns()
      expect(caught).toEqual([])
    })

    test('an error in a listener becomes uncaught without affecting the log or other listeners', async () => {
      const wal = await createFixture().open()
      const caught = catchUncaught()
      const events: string[] = []
      wal.on('commit', () => {
        throw new Error('thrown')
      })
      wal.on('commit', async () => Promise.reject(new Error('rejected')))
      wal.on('commit', () => events.push('other'))
      expect(await wal.append('a')).toBe(1)
      expect(await wal.append('b')).toBe(2)
      await until(() => caught.length >= 4)
      expect(caught.map(error => (error as Error).message).sort()).toEqual(['rejected', 'rejected', 'thrown', 'thrown'])
      expect([events.length, wal.status]).toEqual([2, 'open'])
    })

    fileTest('a listener may append, rotate and close', async () => {
      const wal = await createFixture().open()
      const inner: Promise<unknown>[] = []
      wal.once('commit', () => inner.push(wal.append('inner'), wal.rotate()))
      await wal.append('outer')
      await until(() => inner.length === 2)
      expect((await Promise.all(inner))[0]).toBe(2)
      wal.once('commit', () => inner.push(wal.close()))
      await wal.append('last')
      await until(() => inner.length === 3)
      await inner[2]
      expect(wal.status).toBe('closed')
    })

    test('supports once(), off() and adding a listener during an event', async () => {
      const wal = await createFixture().open()
      const events: string[] = []
      const off = () => events.push('off')
      wal.on('commit', off).off('commit', off)
      wal.once('commit', () => {
        events.push('once')
        wal.on('commit', () => events.push('later'))
      })
      for (const data of ['a', 'b']) {
        await wal.append(data)
        await turns()
      }
      expect(events).toEqual(['once', 'later'])
    })
  })

  if (createFixture.hasFiles === false) return

  describe('diagnostics channels', () => {
    test('carry the payload of the events, with the directory', async () => {
      const fixture = createFixture()
      const names = ['commit', 'sync', 'rotate', 'remove', 'recovery', 'truncate', 'close']
      const channels = Object.fromEntries(names.map(name => [name, recordChannel(`walrus:${name}`)]))
      const wal = await fixture.open({ dsync: false })
      const { directory } = wal
      await fill(wal, 3)
      await wal.rotate()
      await wal.truncateBefore(4)
      await wal.close()
      await turns()
      expect(channels['recovery']).toEqual([{ ...wal.recoveryReport, directory }])
      expect(channels['commit']).toMatchObject([{ firstIndex: 1, lastIndex: 3, directory }])
      expect(channels['sync']?.[0]).toMatchObject({ durationMs: expect.any(Number), directory })
      expect(channels['rotate']).toMatchObject([{ sealed: { id: 1 }, opened: { id: 2 }, directory }])
      expect(channels['remove']).toMatchObject([{ segment: { id: 1 }, reason: 'truncate', directory }])
      expect(channels['truncate']).toMatchObject([{ side: 'before', directory }])
      expect(channels['close']).toEqual([{ directory }])
    })

    test('a subscriber that throws does not affect the log', async () => {
      const caught = catchUncaught()
      const throwing = () => {
        throw new Error('subscriber')
      }
      for (const name of ['walrus:commit', 'walrus:sync']) {
        subscribe(name, throwing)
        onTestFinished(() => {
          unsubscribe(name, throwing)
        })
      }
      const wal = await createFixture().open({ dsync: false })
      expect(await wal.append('a')).toBe(1)
      await wal.close()
      await until(() => caught.length >= 2)
    })
  })

  describe('a logger', () => {
    test('receives an info line about an unknown file at startup', async () => {
      const fixture = createFixture()
      await fixture.write('notes.txt', Buffer.from('mine'))
      const lines: [object, string | undefined][] = []
      const quiet = () => undefined
      const logger = {
        debug: quiet,
        warn: quiet,
        error: quiet,
        info: (obj: object, msg?: string) => lines.push([obj, msg]),
      }
      const wal = await fixture.open({ logger })
      await wal.append('a')
      expect(lines).toContainEqual([expect.objectContaining({ name: 'notes.txt' }), expect.any(String)])
    })

    test('that throws does not affect the log', async () => {
      const fixture = createFixture()
      await fixture.write('notes.txt', Buffer.from('mine'))
      const caught = catchUncaught()
      const fail = () => {
        throw new Error('logger')
      }
      const wal = await fixture.open({ logger: { debug: fail, info: fail, warn: fail, error: fail } })
      expect(await wal.append('a')).toBe(1)
      // close() also logs, so call it while errors are still captured.
      await wal.close()
      await turns()
      expect(caught.length).toBeGreaterThan(0)
      expect(caught.every(error => (error as Error).message === 'logger')).toBe(true)
    })
  })
}
