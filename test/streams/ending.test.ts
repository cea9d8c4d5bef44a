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

/** What the process is told of, instead of the test runner. */
function overhear(): string[] {
  const heard: string[] = []
  for (const event of events) {
    const others = process.listeners(event as 'uncaughtException')
    const listener = (error: unknown) => void heard.push(`${event}: ${(error as Error).message}`)
    process.removeAllListeners(event)
    process.on(event, listener)
    restore.push(() => {
      process.removeAllListeners(event)
      for (const other of others) process.on(event, other)
    })
  }
  return heard
}

test('what a write callback throws after a wait is an uncaught exception, as with any stream', async () => {
  const heard = overhear()
  const { log } = await openTrackedLog({ highWaterMark: 1 })
  const stream = writable(log)
  stream.write('above the mark', () => {
    throw new Error('of the user')
  })
  await turns()
  expect(heard).toEqual(['uncaughtException: of the user'])
})

test.each([
  ['readable()', (log: Log<string, string>) => readable(log, readableRequest({ live: false }))],
  ['transform()', (log: Log<string, string>) => startedTransform(log)],
])("what a listener for 'data' of %s throws is one too, and no error of the stream", async (_what, open) => {
  const heard = overhear()
  const { wal, log } = await openTrackedLog()
  await wal.append('a')
  const stream = open(log)
  const errors: unknown[] = []
  stream.on('error', error => errors.push(error))
  stream.on('data', () => {
    throw new Error('of the listener')
  })
  await turns()
  expect([heard, errors]).toEqual([['uncaughtException: of the listener'], []])
})

function startedTransform(log: Log<string, string>) {
  const stream = transform(log)
  stream.write('b')
  return stream
}
