import { once } from 'node:events'
import { expect, test } from 'vitest'
import { open, readableSuite } from '../contract/readable-suite.js'
import { openFileLog, openTrackedLog } from '../helpers/open-file-log.js'

readableSuite(openFileLog)

test('closes its cursor when destroyed', async () => {
  const { log, cursors } = await openTrackedLog()
  const stream = open(log)
  stream.resume()
  expect(cursors.size).toBe(1)
  stream.destroy()
  await once(stream, 'close')
  expect(cursors.size).toBe(0)
})
