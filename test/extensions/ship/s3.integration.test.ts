import { once } from 'node:events'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { pruneArchive, type S3Options, s3, shipWal, verifyArchive } from '../../../src/extensions/ship/index.js'
import { ArchiveFixture, expectSameLog, fill, shipEach } from '../../helpers/ship/fixture.js'
import { bucket, credentials, S3Server } from '../../helpers/ship/s3-server.js'
import { IS_SOAK } from '../../helpers/tier.js'
import { type Fault, FaultProxy } from './fault-proxy.js'

const SERVERS = IS_SOAK ? (['minio', 'versitygw'] as const) : (['minio'] as const)

describe.each(SERVERS)('an archive on %s', { timeout: 120_000 }, program => {
  const server = new S3Server(program)
  beforeAll(() => server.start(), 60_000)
  afterAll(() => server.stop())

  async function setUp(options: Partial<S3Options>) {
    const fixture = new ArchiveFixture()
    const wal = await fixture.open()
    const store = s3({ endpoint: server.endpoint, bucket, credentials, ...options })
    const shipper = await shipWal(wal, store)
    // A failed shipper has stopped already, and its close() rejects.
    fixture.track({ close: async () => (shipper.status === 'failed' ? undefined : shipper.close()) })
    return { fixture, wal, store, shipper }
  }

  it('ships, compacts, restores, fails over and prunes', async () => {
    const { fixture, wal, store, shipper } = await setUp({ prefix: 'a+b/ä (1)' })
    await shipEach(wal, shipper, 34)
    await wal.rotate()
    await fill(wal, 3, 1_000_000)
    await shipper.flush()
    await expectSameLog(await fixture.restored({}, store), wal)
    const promoted = await fixture.promoted(store)
    await promoted.truncateBefore(36, { keepHeld: false })
    await (await shipWal(promoted, store)).close()
    expect((await pruneArchive(store, { maxAgeMs: 1 })).objects).toBeGreaterThan(0)
    await fill(wal, 3, 1_000_000)
    await expect(shipper.flush()).rejects.toMatchObject({ code: 'WAL_FENCED' })
    await expect(shipper.close()).rejects.toMatchObject({ code: 'WAL_FENCED' })
    expect(await verifyArchive(store, { full: true })).toMatchObject({ ok: true, generation: 2 })
    await expectSameLog(await fixture.restored({}, store), promoted)
  })

  it('recovers from network faults and a server crash', async () => {
    const proxy = await FaultProxy.start(server.port)
    onTestFinished(() => proxy.stop())
    const { fixture, wal, store, shipper } = await setUp({ prefix: 'faults', endpoint: proxy.endpoint })
    const inject = (method: string, ...faults: Fault[]) => {
      proxy.fault = request => (request.method === method && faults.shift()) || 'pass'
    }
    for (const fault of [
      'drop request',
      'drop response',
      'duplicate',
      'partial body',
      { status: 503, code: 'SlowDown' },
    ] as const) {
      inject('PUT', fault)
      await shipEach(wal, shipper, 1)
    }
    await server.kill()
    await Promise.all([shipEach(wal, shipper, 1), once(shipper, 'retry').then(() => server.start())])
    inject('GET', 'stall response')
    await expectSameLog(await fixture.restored({ requestTimeoutMs: 1000 }, store), wal)
  })

  it('rejects wrong credentials and a missing bucket at startup', async () => {
    await expect(setUp({ credentials: { ...credentials, accessKeyId: 'unknown' } })).rejects.toMatchObject({
      code: 'WAL_IO',
      cause: { kind: 'refused' },
    })
    await expect(setUp({ bucket: 'missing' })).rejects.toMatchObject({
      code: 'WAL_IO',
      cause: { kind: 'misconfigured' },
    })
  })
})

it('rejects rclone 1.73.3, which ignores If-None-Match', async () => {
  const server = new S3Server('rclone')
  onTestFinished(() => server.stop())
  await server.start()
  const store = s3({ endpoint: server.endpoint, bucket, credentials })
  await expect(shipWal(await new ArchiveFixture().open(), store)).rejects.toMatchObject({ code: 'WAL_UNSUPPORTED' })
  expect(await store.list('')).toEqual([])
})
