import { once } from 'node:events'
import { expect, test } from 'vitest'
import { writable } from '../../src/streams/writable.js'
import { streamInputSuite } from '../contract/stream-input-suite.js'
import { writableSuite } from '../contract/writable-suite.js'
import { openFileLog, openTrackedLog } from '../helpers/open-file-log.js'
import { turns } from '../helpers/waiting.js'

writableSuite(openFileLog)
streamInputSuite(openFileLog)

test('exceeds highWaterMark by at most one chunk of uncommitted data', async () => {
  const { wal, log } = await openTrackedLog({ highWaterMark: 1000 })
  wal.setDisk('held')
  const stream = writable(log)
  for (let n = 0; n < 500; n++) stream.write('x'.repeat(90))
  stream.end()
  await turns()
  const { pendingBytes } = wal.stats()
  expect(pendingBytes).toBeGreaterThanOrEqual(1000)
  expect(pendingBytes).toBeLessThanOrEqual(1000 + pendingBytes / wal.lastIndex)
  wal.setDisk('ok')
  await once(stream, 'finish')
  expect(wal.committedIndex).toBe(500)
})

test('removes its listeners when ended or destroyed', async () => {
  const { log, listeners } = await openTrackedLog()
  const [ended, destroyed] = [writable(log), writable(log)]
  expect(listeners.size).toBe(2)
  ended.end('x')
  destroyed.destroy()
  await once(ended, 'close')
  await turns()
  expect(listeners.size).toBe(0)
})
