import { readdirSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { restoreWal } from '../../src/ship/restore.js'
import { type S3Options, s3 } from '../../src/ship/s3.js'
import { shipWal } from '../../src/ship/ship-wal.js'
import { verifyArchive } from '../../src/ship/verify-archive.js'
import { type Fate, FaultProxy } from './fault-proxy.js'
import { expectSame, fill, scene } from './scene.js'
import { BUCKET, CREDENTIALS, Gateway, versitygw } from './versitygw.js'

describe.runIf(versitygw !== undefined)('shipping to a real S3 server', () => {
  const at = scene()
  let gateway: Gateway
  let proxy: FaultProxy
  let prefixes = 0
  beforeAll(async () => {
    gateway = await Gateway.start()
    proxy = await FaultProxy.start(gateway.port)
  })
  afterAll(async () => {
    proxy.stop()
    await gateway.stop()
  })
  const bucket = (options: Partial<S3Options> = {}) => ({
    endpoint: proxy.endpoint,
    bucket: BUCKET,
    prefix: `log-${++prefixes}`,
    credentials: CREDENTIALS,
    ...options,
  })

  it('brings back what was shipped, merged and deleted on the way', async () => {
    proxy.fate = () => 'pass'
    const wal = await at.wal({ segmentMaxBytes: 64 << 10 })
    const options = bucket()
    const store = s3(options)
    const shipper = await at.ship(wal, store, { objectMaxBytes: 64 << 10 })
    for (let i = 0; i < 60; i++) {
      await fill(wal, 20)
      await shipper.flush()
    }
    await expectSame(wal, await at.restored(store))
    expect((await at.restored(store, { index: 333 })).lastIndex).toBe(333)
    expect(await verifyArchive(store)).toMatchObject({ ok: true, lastIndex: 1200 })
    expect(await verifyArchive(store, { full: true })).toMatchObject({ ok: true, findings: [] })
    expect(readdirSync(join(gateway.bucket, options.prefix, 'objects')).length).toBeLessThan(60)
  })

  it.each<[string, Fate[]]>([
    ['connections that are cut before a request is done', ['cut before']],
    ['answers that are lost', ['cut after']],
    ['requests that are repeated on their way', ['repeat']],
    ['bodies of which half arrives', ['half']],
    [
      '409 and SlowDown',
      [
        { status: 409, code: 'ConditionalRequestConflict' },
        { status: 503, code: 'SlowDown' },
      ],
    ],
    [
      '500 and damaged bodies',
      [
        { status: 500, code: 'InternalError' },
        { status: 400, code: 'BadDigest' },
      ],
    ],
    ['a 412 in the place of an answer that was lost', ['cut after', { status: 412, code: 'PreconditionFailed' }]],
  ])('goes on through %s', async (_, fates) => {
    proxy.fate = () => 'pass'
    const wal = await at.wal({ segmentMaxBytes: 64 << 10 })
    const store = s3(bucket())
    const shipper = await at.ship(wal, store)
    const queue = Array.from({ length: 2 }, () => fates).flat()
    proxy.fate = ({ method, path }) =>
      method === 'PUT' && path.includes('/objects/') ? (queue.shift() ?? 'pass') : 'pass'
    for (let i = 0; i < 6; i++) {
      await fill(wal, 30)
      await shipper.flush()
    }
    proxy.fate = () => 'pass'
    await expectSame(wal, await at.restored(store))
  })

  it('waits no longer than it may for answers that never end', async () => {
    proxy.fate = () => 'pass'
    const wal = await at.wal()
    const store = s3(bucket())
    const shipper = await at.ship(wal, store, { requestTimeoutMs: 2000 })
    let left = 2
    proxy.fate = ({ method, path }) =>
      method === 'GET' && path.includes('/objects/') && left-- > 0 ? 'endless' : 'pass'
    await fill(wal, 30)
    await shipper.flush()
    const path = join(at.directory(), 'back')
    const controller = new AbortController()
    const giveUp = setTimeout(() => controller.abort(), 200)
    await expect(restoreWal(store, path, { signal: controller.signal })).rejects.toMatchObject({ name: 'AbortError' })
    clearTimeout(giveUp)
    proxy.fate = () => 'pass'
    await expectSame(wal, await at.restored(store))
  })

  it('asks for other credentials once, and ends where those will not do either', async () => {
    proxy.fate = () => 'pass'
    const wal = await at.wal()
    const given = [{ ...CREDENTIALS, secretAccessKey: 'expired' }, CREDENTIALS]
    const store = s3(bucket({ credentials: () => given.shift() ?? CREDENTIALS }))
    const shipper = await at.ship(wal, store)
    await fill(wal, 3)
    await shipper.flush()
    const wrong = s3(bucket({ credentials: { ...CREDENTIALS, accessKeyId: 'nobody' } }))
    await expect(shipWal(wal, wrong)).rejects.toMatchObject({ code: 'WAL_IO', cause: { kind: 'refused' } })
    const nowhere = s3(bucket({ bucket: 'no-such-bucket' }))
    await expect(shipWal(wal, nowhere)).rejects.toMatchObject({ code: 'WAL_IO', cause: { kind: 'misconfigured' } })
  })

  it('goes on when the server was killed and is there again', async () => {
    proxy.fate = () => 'pass'
    const wal = await at.wal()
    const store = s3(bucket())
    const shipper = await at.ship(wal, store)
    await fill(wal, 30)
    await shipper.flush()
    await gateway.kill()
    await fill(wal, 30)
    await expect.poll(() => shipper.status, { timeout: 10_000 }).toBe('waiting')
    await gateway.run()
    await shipper.waitForShipped(60)
    await expectSame(wal, await at.restored(store))
  })
})
