// Two followers of a file log that keep one consumer's checkpoint in the same directory.

import { expect, it } from 'vitest'
import { text } from '../../src/codec/encodings/encoding.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/simulated.js'
import { followWal } from '../../src/file-backend/follow.js'
import { keep, recordingLogger } from '../helpers/consumers/runs.js'
import { openLog } from '../helpers/open-log.js'
import { until, walError } from '../helpers/waiting.js'

async function setUp() {
  const fileSystem = new SimulatedFileSystem()
  const wal = keep(await openLog(fileSystem))
  await wal.appendBatch(['a', 'b', 'c'])
  const { logger } = recordingLogger()
  const follow = async () => keep(await followWal('/log', { encoding: text(), fileSystem, logger }))
  const followers = [await follow(), await follow()] as const
  const open = (at: 0 | 1) => followers[at].consumer('mailer', { directory: '/state', checkpointIntervalMs: 1 })
  return { wal, followers, open }
}

it('stops one of two runs, although both keep up with the log', async () => {
  const { wal, followers, open } = await setUp()
  const codes: string[] = []
  const seen = [0, 0]
  for (const at of [0, 1] as const)
    open(at)
      .run(({ lastIndex }) => void (seen[at] = lastIndex))
      .catch(({ code }) => codes.push(code))

  for (let count = 0; count < 10; count++) {
    const index = await wal.append('order')
    await until(
      () => Math.max(...seen) === index && followers.some(one => one.consumers()[0]!.checkpointIndex === index),
    )
  }
  await until(() => codes.length > 0)
  expect(codes).toEqual(['WAL_CONSUMER_ACTIVE'])
  expect(followers.map(one => one.consumers()[0]!.state).sort()).toEqual(['running', 'stopped'])
})

it('lets a standby that has opened the consumer early continue where the other process stopped', async () => {
  const { wal, open } = await setUp()
  const [first, standby] = [open(0), open(1)]
  await first.checkpoint(3)
  await first.close()
  await wal.append('d')

  const seen: number[] = []
  const running = standby.run(({ firstIndex }) => void seen.push(firstIndex))
  await until(() => seen.length > 0)
  await standby.close()
  await running
  expect(seen).toEqual([4])
  expect(open(0).checkpointIndex).toBe(4)
})

it("stops a writer's consumer whose directory a follower has advanced", async () => {
  const { wal, open } = await setUp()
  const own = wal.consumer('mailer', { directory: '/state' })
  await open(0).checkpoint(2)
  await walError(own.checkpoint(1), 'WAL_CONSUMER_ACTIVE')
})

it('continues from the position of the other process once the consumer is reopened', async () => {
  const { open } = await setUp()
  const [first, second] = [open(0), open(1)]
  await first.checkpoint(2)
  await walError(second.checkpoint(1), 'WAL_CONSUMER_ACTIVE')
  await second.close().catch(() => undefined)
  await first.close()

  const reopened = open(1)
  expect(reopened.checkpointIndex).toBe(2)
  await reopened.checkpoint(3)
})

it('lets a seek replace what the other process has stored', async () => {
  const { open } = await setUp()
  const [first, second] = [open(0), open(1)]
  await first.checkpoint(3)
  await first.close()
  await second.seek(2)
  expect(open(0).checkpointIndex).toBe(1)
})
