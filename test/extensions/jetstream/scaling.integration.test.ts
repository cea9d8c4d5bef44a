// "Changing the number of replicas" in docs/reference/jetstream.md, while the writer keeps running.
import { jetstreamManager } from '@nats-io/jetstream'
import { firstValueFrom } from 'rxjs'
import { expect, it, vi } from 'vitest'
import { scanLog } from '../../../src/rxjs.js'
import { eventually, openWriter, startNodes } from '../../helpers/jetstream/logs.js'
import { walError } from '../../helpers/waiting.js'

const [LOG, CHECKPOINTS, SNAPSHOTS] = ['WAL_log', 'KV_WALC_log', 'KV_WALS_log']

async function startLog(replicas: 1 | 3) {
  const { nc } = (await startNodes(3))[0]!
  const logger = { debug() {}, info() {}, warn: vi.fn(), error() {} }
  const wal = await openWriter(nc, 'log', { replicas, logger })
  const view = scanLog(wal, 'count', { initial: () => 0, evolve: count => count + 1 })
  const { streams } = await jetstreamManager(nc, { checkAPI: false })
  const replicasOf = (stream: string) =>
    eventually(async () => (await streams.info(stream).catch(() => undefined))?.config.num_replicas)

  async function scale(stream: string, count: number): Promise<void> {
    await eventually(() => streams.update(stream, { num_replicas: count }).catch(() => undefined))
    await eventually(async () => {
      const { cluster } = (await streams.info(stream).catch(() => undefined)) ?? {}
      const followers = cluster?.replicas ?? []
      return cluster?.leader && followers.length === count - 1 && followers.every(({ current }) => current)
    })
  }

  /** Each query saves a snapshot, because the log has grown. */
  const appendAndQuery = () => wal.append('a').then(() => firstValueFrom(view))
  return { wal, logger, scale, replicasOf, appendAndQuery }
}

it('keeps saving a view while the replicas are removed and added in the documented order', async () => {
  const { scale, appendAndQuery } = await startLog(3)
  let count = await appendAndQuery()
  for (const stream of [LOG, CHECKPOINTS, SNAPSHOTS]) {
    await scale(stream, 1)
    expect(await appendAndQuery()).toBe(++count)
  }
  for (const stream of [SNAPSHOTS, CHECKPOINTS, LOG]) {
    await scale(stream, 3)
    expect(await appendAndQuery()).toBe(++count)
  }
})

it('creates both buckets with the number of replicas that the log has by then', async () => {
  const { scale, replicasOf, appendAndQuery } = await startLog(1)
  await scale(LOG, 3)
  await appendAndQuery()
  expect([await replicasOf(CHECKPOINTS), await replicasOf(SNAPSHOTS)]).toEqual([3, 3])
})

it('names both buckets if only the log was scaled up, and continues once they are', async () => {
  const { wal, logger, scale, appendAndQuery } = await startLog(1)
  await appendAndQuery()
  await scale(LOG, 3)
  expect((await walError(appendAndQuery(), 'WAL_INVALID_OPTION')).message).toContain(`${SNAPSHOTS} --replicas 3`)
  await eventually(() => {
    wal.consumers() // Reads the bucket again every few seconds.
    return logger.warn.mock.calls.some(([, message]) => message.includes('fewer replicas'))
  })
  await scale(SNAPSHOTS, 3)
  expect(await appendAndQuery()).toBe(3)
})
