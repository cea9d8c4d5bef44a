import { afterEach, expect, test } from 'vitest'
import type { Log } from '../../src/core/backend.js'
import { readableRequest } from '../../src/streams/read-options.js'
import { readable } from '../../src/streams/readable.js'
import { transform } from '../../src/streams/transform.js'
import { writable } from '../../src/streams/writable.js'
import { openTrackedLog } from '../helpers/open-file-log.js'
import { turns } from '../helpers/waiting.js'

const events = ['uncaughtException', 'unhandledRejection'] as const
const restore: (() => void)[] = []
afterEach(() => {
  for (const undo of restore.splice(0)) undo()
})

/** Captures uncaught errors, which would otherwise fail the test run. */
function captureUncaught(): string[] {
  const uncaught: string[] = []
  for (const event of events) {
    const others = process.listeners(event as 'uncaughtException')
    const listener = (error: unknown) => void uncaught.push(`${event}: ${(error as Error).message}`)
    process.removeAllListeners(event)
    process.on(event, listener)
    restore.push(() => {
      process.removeAllListeners(event)
      for (const other of others) process.on(event, other)
    })
  }
  return uncaught
}

test('a deferred write callback that throws causes an uncaught exception, as with any stream', async () => {
  const uncaught = captureUncaught()
  const { log } = await openTrackedLog({ highWaterMark: 1 })
  const stream = writable(log)
  stream.write('exceeds highWaterMark', () => {
    throw new Error('callback failed')
  })
  await turns()
  expect(uncaught).toEqual(['uncaughtException: callback failed'])
})

test.each([
  ['readable()', (log: Log<string, string>) => readable(log, readableRequest({ live: false }))],
  ['transform()', (log: Log<string, string>) => startedTransform(log)],
])("a 'data' listener of %s that throws causes an uncaught exception, not a stream error", async (_what, open) => {
  const uncaught = captureUncaught()
  const { wal, log } = await openTrackedLog()
  await wal.append('a')
  const stream = open(log)
  const errors: unknown[] = []
  stream.on('error', error => errors.push(error))
  stream.on('data', () => {
    throw new Error('listener failed')
  })
  await turns()
  expect([uncaught, errors]).toEqual([['uncaughtException: listener failed'], []])
})

function startedTransform(log: Log<string, string>) {
  const stream = transform(log)
  stream.write('b')
  return stream
}
