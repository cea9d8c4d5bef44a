import { once } from 'node:events'
import { expect, test } from 'vitest'
import { transform } from '../../src/streams/transform.js'
import { transformSuite } from '../contract/transform-suite.js'
import { openFileLog, openTrackedLog } from '../helpers/open-file-log.js'
import { turns } from '../helpers/waiting.js'

transformSuite(openFileLog)

test("it finishes when its entries are as durable as 'finish' promises, also while the log is being closed", async () => {
  const { wal, log } = await openTrackedLog()
  let settle: () => void = () => undefined
  log.settled = () => new Promise(resolve => (settle = resolve))
  const stream = transform(log)
  const entries = stream.toArray()
  stream.end('a')
  await turns()
  const closed = wal.close()
  await turns()
  expect([stream.writableFinished, stream.destroyed]).toEqual([false, false])
  settle()
  expect(await entries).toHaveLength(1)
  expect(stream.writableFinished).toBe(true)
  await closed
})

test('a transform that is done leaves no cursor and no listener at the log', async () => {
  const { log, cursors, listeners } = await openTrackedLog()
  const [ended, destroyed] = [transform(log), transform(log)]
  destroyed.write('a')
  destroyed.destroy()
  ended.end('b')
  expect(await ended.toArray()).toHaveLength(1)
  if (!ended.closed) await once(ended, 'close')
  expect([cursors.size, listeners.size]).toEqual([0, 0])
})

test('nor does one that is destroyed while nobody reads what comes out', async () => {
  const { log, cursors } = await openTrackedLog()
  const stream = transform(log)
  for (const data of ['a', 'b', 'c']) {
    stream.write(data)
    await turns()
  }
  stream.destroy()
  await turns()
  expect(cursors.size).toBe(0)
})
