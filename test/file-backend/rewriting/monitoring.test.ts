import { expect, it } from 'vitest'
import { decodeManifest, encodeManifest } from '../../../src/codec/metadata/manifest.js'
import type { Wal } from '../../../src/common/types/log.js'
import { readGauges } from '../../../src/extensions/telemetry/metrics/gauges.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { readManifest } from '../../../src/segments/catalog/load.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { closeAfterEach, directory, openLog } from '../../helpers/open-log.js'

const track = closeAfterEach()
const gaugeOf = (wal: Wal<string>) =>
  readGauges(wal).find(({ name }) => name === 'walrus_compaction_timestamp_seconds')?.value

it('reports when compact() last left no deletion for later, and 0 until then', async () => {
  const clock = new ManualClock()
  const wal = track(await openLog(new SimulatedFileSystem(), { clock }))
  const consumer = wal.consumer('mailer')
  await consumer.checkpoint(await wal.append('SECRET', { key: 'a' }))
  const deletion = await wal.deleteKey('a', 'tombstone')
  clock.advance(1000)

  expect((await wal.compact()).heldBy).toHaveLength(1)
  await wal.compact({ upTo: deletion - 1 })
  expect(gaugeOf(wal)).toBe(0)

  await consumer.checkpoint(deletion)
  await wal.compact()
  expect(gaugeOf(wal)).toBe(clock.now() / 1000)
})

it('has no gauge without a deletion, and finds one that an earlier process stored', async () => {
  const fs = new SimulatedFileSystem()
  const first = await openLog(fs)
  await first.append('SECRET', { key: 'a' })
  expect(gaugeOf(first)).toBeUndefined()

  await first.deleteKey('a', 'tombstone')
  await first.rotate()
  expect(gaugeOf(first)).toBe(0)
  await first.close()
  expect(gaugeOf(track(await openLog(fs)))).toBe(0)
})

it.each([undefined, 'ab'.repeat(16)])('ignores the reserved field of a manifest (copy id %s)', async copyId => {
  const fs = new SimulatedFileSystem()
  track(await openLog(fs))
  const manifest = { ...(await readManifest(fs, directory)), ...(copyId && { copyId }) }
  const bytes = Buffer.concat([encodeManifest(manifest), Buffer.alloc(14, 1)])
  bytes.writeUInt32LE(bytes.readUInt32LE(20) | 32, 20)
  expect(decodeManifest(bytes)).toEqual(manifest)
})
