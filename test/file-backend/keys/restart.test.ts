import { describe, expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import type { Wal, WalOptions } from '../../../src/index.js'
import { CountingFileSystem } from '../../helpers/disks/counting-file-system.js'
import { openLog } from '../../helpers/open-log.js'
import { turns } from '../../helpers/waiting.js'

const MIB = 1 << 20
const data = 'x'.repeat(MIB / 16)

/** A log that is still in its first segment, with 16 entries per mebibyte and 16 keys. */
async function keyedLog(mebibytes: number, options: Pick<WalOptions, 'retention'> = {}) {
  const fs = new SimulatedFileSystem()
  const wal = await openLog(fs, { ...options, reserveBytes: 0 })
  for (let i = 0; i < mebibytes; i++)
    await wal.appendEntries(Array.from({ length: 16 }, (_, key) => ({ data, key: `${key}` })))
  await wal.append('last')
  return { fs, wal }
}

async function runCommand(wal: Wal<string>, version: number): Promise<void> {
  await wal.append('x', { key: '7', expectedVersion: version })
  expect(await wal.replay({ key: '7', fromVersion: version }).toArray()).toHaveLength(2)
}

describe('after a restart in the first segment', () => {
  it('the first keyed append after a crash does not scan on the event loop', async () => {
    const { fs, wal } = await keyedLog(4)
    const counting = new CountingFileSystem(fs.killImage({ seed: 0 }))
    await wal.close()
    await using reopened = await openLog(counting.fileSystem)
    counting.clear()
    const appended = reopened.append('x', { key: '7', expectedVersion: 4 })
    expect(counting.bytes(/^read.* segment/)).toBe(0)
    await appended
  })

  it('the first key read uses the offsets from the key scan', async () => {
    const { fs, wal } = await keyedLog(4, { retention: { maxSegments: 2 } })
    await wal.close()
    const counting = new CountingFileSystem(fs)
    await using reopened = await openLog(counting.fileSystem)
    counting.clear()
    await runCommand(reopened, 4)
    expect(counting.bytes(/^read.* segment/)).toBeLessThan(MIB)
  })

  it('opening does not scan a large keyed segment that was closed', async () => {
    const { fs, wal } = await keyedLog(3)
    await wal.close()
    const counting = new CountingFileSystem(fs)
    await using reopened = await openLog(counting.fileSystem)
    await runCommand(reopened, 3)
    expect(counting.bytes(/^read.* segment/)).toBeLessThan(MIB)
  })
})

describe('a program that restarts often', () => {
  async function restart(fs: SimulatedFileSystem, entries: number): Promise<void> {
    await using wal = await openLog(fs, { reserveBytes: 0 })
    await wal.appendBatch(Array(entries).fill(data), { key: 'a' })
  }

  it('gets a segment for every 2 MiB, and not for every run', async () => {
    const fs = new SimulatedFileSystem()
    for (let run = 0; run < 40; run++) await restart(fs, 2)
    await using wal = await openLog(fs)
    expect(wal.segments()).toHaveLength(3)
  })

  it('loses no history to those segments if maxSegments is set later', async () => {
    const fs = new SimulatedFileSystem()
    for (let run = 0; run < 4; run++) await restart(fs, 33)
    await using wal = await openLog(fs, { retention: { maxSegments: 2 } })
    await wal.append('x')
    await wal.rotate()
    await turns(50)
    expect([wal.firstIndex, wal.segments().length]).toEqual([1, 6])
  })
})

describe('close() leaves a large keyed segment active', () => {
  it('if another segment would count toward retention.maxSegments', async () => {
    const { wal } = await keyedLog(17, { retention: { maxSegments: 2 } })
    await wal.close()
    expect(wal.segments()).toHaveLength(1)
  })

  it('and succeeds if there is no space for another segment', async () => {
    const { fs, wal } = await keyedLog(17)
    fs.capacityBytes = fs.usedBytes
    await wal.close()
    fs.capacityBytes = Infinity
    await using reopened = await openLog(fs)
    expect([reopened.recoveryReport.clean, reopened.segments().length]).toEqual([true, 1])
    await runCommand(reopened, 17)
  })
})
