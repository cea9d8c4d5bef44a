import { expect, it } from 'vitest'
import { internalsOf } from '../../src/common/internals.js'
import { forwardToHttp } from '../../src/extensions/http/index.js'
import { inspectorFor } from '../../src/extensions/inspector/index.js'
import { directoryStore, shipWal } from '../../src/extensions/ship/index.js'
import { exportToPrometheus } from '../../src/extensions/telemetry/prometheus.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { bytes, json, type Wal } from '../../src/index.js'
import { openLog } from '../helpers/open-log.js'

it('refuses an object in a log of bytes, and json() for that log once it has an entry', async () => {
  const disk = new SimulatedFileSystem()
  const wal = await openLog(disk, { encoding: bytes() })
  await expect(wal.append({ item: 'tea' } as never)).rejects.toMatchObject({ code: 'ERR_INVALID_ARG_TYPE' })
  await wal.append('tea')
  await wal.close()

  await expect(openLog(disk, { encoding: json() })).rejects.toMatchObject({ code: 'WAL_MISMATCH' })
})

it('refuses a log as the consumer of forwardToHttp()', async () => {
  const forwarding = forwardToHttp((await openLog()) as never, { url: 'http://127.0.0.1:1' })
  await expect(forwarding).rejects.toMatchObject({ code: 'ERR_INVALID_ARG_TYPE' })
})

it.each<[string, (wal: Wal<string>) => unknown]>([
  ['shipWal()', wal => shipWal(wal, directoryStore('archive'))],
  ['inspectorFor()', wal => inspectorFor(wal)],
  ['exportToPrometheus()', wal => exportToPrometheus(wal, {} as never, {} as never)],
])('%s refuses a log whose internals have another layout', async (_, call) => {
  const wal = await openLog()
  const foreign = { tail: wal.tail, stats: wal.stats, [Symbol.for('walrus-wal.internals')]: internalsOf(wal) }
  await expect(async () => call(foreign as never)).rejects.toThrow('version')
})

it('refuses a size in the rotation option', async () => {
  await expect(openLog(undefined, { rotation: { maxBytes: 1 << 20 } as never })).rejects.toMatchObject({
    code: 'WAL_INVALID_OPTION',
  })
})
