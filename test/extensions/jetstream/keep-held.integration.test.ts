// What all backends share is in test/contract/keep-held-suite.ts.
import { jetstream } from '@nats-io/jetstream'
import { describe, expect, it, onTestFinished } from 'vitest'
import { openJetStream } from '../../../src/extensions/jetstream/open.js'
import { project, type Wal } from '../../../src/index.js'
import { deferred } from '../../../src/util/waiters.js'
import { consumerAt, KEEP_HELD } from '../../helpers/consumers/keep-held.js'
import { intercept } from '../../helpers/jetstream/connections.js'
import { openFollower, openWriter, uniqueName } from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'
import { fill } from '../../helpers/log-fixture.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { rejection, until } from '../../helpers/waiting.js'

describe('truncateBefore() with keepHeld', () => {
  const nats = oneServer()

  it('keeps the entries of a consumer in another process', async () => {
    const name = uniqueName()
    const wal = await openWriter(nats.nc, name)
    await fill(wal, 10)
    const consumer = (await openFollower(nats.nc, name)).consumer('remote')
    for (const index of [3, 8]) {
      await consumer.seek(index)
      await consumer.checkpoint()
      await wal.truncateBefore(11, KEEP_HELD)
      expect(wal.firstIndex).toBe(index)
    }
  })

  it("estimates what a follower's consumer holds, including the entries since its last poll", async () => {
    const name = uniqueName()
    const wal = await openWriter(nats.nc, name)
    await fill(wal, 10)
    const follower = await openFollower(nats.nc, name, { pollIntervalMs: 3_600_000 })
    await follower.consumer('remote').checkpoint(5)
    const heldBytes = () => follower.consumers()[0]!.heldBytes
    const before = heldBytes()
    await fill(wal, 10)
    await follower.waitForCommit(20)
    expect(before).toBeGreaterThan(0)
    expect(heldBytes()).toBeGreaterThan(2 * before)
  })

  it('is needed to pass a consumer that another process has only just stored', async () => {
    const name = uniqueName()
    const wal = await openWriter(nats.nc, name)
    await fill(wal, 10)
    await (await openFollower(nats.nc, name)).consumer('remote').checkpoint(4)
    expect(await rejection(wal.truncateBefore(11))).toMatchObject({ heldBy: ["consumer 'remote'"] })
    await wal.truncateBefore(5)
    expect(wal.firstIndex).toBe(5)
  })

  it('keeps every entry for a listed consumer that has no checkpoint, as firstLiveIndex() does', async () => {
    const wal = await openWriter(nats.nc, uniqueName(), { retention: { maxAgeMs: 1e9, holdForConsumers: ['mirror'] } })
    await wal.append('deleted', { key: 'k' })
    await wal.deleteKey('k', 'deletion')
    await wal.truncateBefore(3, KEEP_HELD)
    expect([wal.firstIndex, await wal.firstLiveIndex()]).toEqual([1, 1])
    await consumerAt(wal, 1)
    await wal.truncateBefore(3, KEEP_HELD)
    expect(wal.firstIndex).toBe(2)
  })

  it("stores a consumer's progress while it waits for a projection that hangs", async () => {
    // The clock stands still, so no automatic write begins, and only advance() ends the wait for the projection.
    const clock = new ManualClock()
    const options = { durability: 'quorum', takeOver: true } as const
    const wal = (await openJetStream(nats.nc, uniqueName(), options, clock)) as Wal<unknown, string>
    onTestFinished(() => wal.close())
    const consumer = wal.consumer('mailer')
    const stored: number[] = []
    consumer.on('checkpoint', index => stored.push(index))
    const running = consumer.run(() => undefined)
    const applied = deferred<boolean>()
    onTestFinished(() => applied.resolve(true))
    let isApplying = false
    const projecting = project(wal, 'view', {
      readPosition: async () => undefined,
      apply: async chunk => {
        isApplying = chunk.length > 0
        return isApplying && applied.promise
      },
    })
    await consumer.waitForProcessed(await wal.append('first'))
    await consumer.checkpoint()
    await consumer.waitForProcessed(await wal.append('second'))
    await until(() => isApplying)
    expect(stored).toEqual([1])

    const refusal = rejection(wal.truncateBefore(3))
    await until(() => stored.includes(2))
    clock.advance(1000)
    expect(await refusal).toMatchObject({ heldBy: ["consumer 'view'"] })

    applied.resolve(true)
    await Promise.all([wal.close(), running, projecting])
  })

  it('deletes nothing while a checkpoint is invalid', async () => {
    const name = uniqueName()
    const wal = await openWriter(nats.nc, name)
    await fill(wal, 10)
    await consumerAt(wal, 8)
    await jetstream(nats.nc).publish(`$KV.WALC_${name}.other`, 'not JSON')
    await wal.truncateBefore(11, KEEP_HELD)
    expect(wal.firstIndex).toBe(1)
  })

  it('rejects and leaves the log open while the checkpoints cannot be read', async () => {
    let isDown = false
    const connection = intercept(nats.nc, (subject, send) =>
      isDown && subject.includes('KV_WALC_') ? Promise.reject(new Error('no answer')) : send(),
    )
    const wal = await openWriter(connection, uniqueName())
    await fill(wal, 10)
    await consumerAt(wal, 4)
    isDown = true
    expect(await rejection(wal.truncateBefore(11, KEEP_HELD))).toMatchObject({
      code: expect.stringMatching(/^WAL_(IO|TIMEOUT)$/),
    })
    expect([wal.firstIndex, await wal.append('goes on')]).toEqual([1, 11])
    isDown = false
    await wal.truncateBefore(11, KEEP_HELD)
    expect(wal.firstIndex).toBe(5)
  })
})
