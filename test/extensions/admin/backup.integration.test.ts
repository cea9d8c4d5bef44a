import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { describe, expect, it, onTestFinished } from 'vitest'
import { backupWal, repairWal, verifyWal } from '../../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import type { Progress, WalOptions } from '../../../src/index.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { openLog } from '../../helpers/open-log.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { rejection, turns, walError } from '../../helpers/waiting.js'

const entries = (from: number, to: number) => Array.from({ length: to - from + 1 }, (_, i) => `entry ${from + i}`)

describe.each(['binary', 'ndjson'] as const)('backupWal() with format %s', format => {
  /** Eight entries in three segments. The stopped clock keeps the watermark from advancing. */
  async function setUp(options: WalOptions = {}) {
    const fileSystem = new SimulatedFileSystem()
    const wal = await openLog(fileSystem, { format, clock: new ManualClock(), rotation: { maxEntries: 3 }, ...options })
    for (const data of entries(1, 8)) await wal.append(data)
    await turns(50)
    const corrupt = (index: number) => {
      const { path } = wal.segments().find(({ lastIndex }) => lastIndex >= index)!
      const bytes = fileSystem.contents(path)
      bytes[bytes.indexOf(`entry ${index}`)]! ^= 1
      fileSystem.place(path, bytes)
      return path
    }
    return { fileSystem, wal, corrupt }
  }

  async function readCopy(fs: SimulatedFileSystem): Promise<string[]> {
    await using copy = await openLog(fs.crashImage({ seed: 0 }), { directory: '/copy' })
    expect(copy.recoveryReport.clean).toBe(true)
    return (await copy.getRange(copy.firstIndex, copy.lastIndex)).map(({ data }) => data)
  }

  it.each(['running', 'killed', 'closed'])(
    'copies all acknowledged entries of a %s writer without writing to the source',
    async state => {
      let { fileSystem, wal } = await setUp({ sync: 'never' })
      if (state === 'closed') await wal.close()
      if (state === 'killed') fileSystem = fileSystem.kill()
      const modified: string[] = []
      fileSystem.onOperation = ({ path }) => void modified.push(path)
      const progress: Progress[] = []
      const report = await backupWal('/log', '/copy', { fileSystem, onProgress: event => progress.push(event) })
      expect(report).toMatchObject({ firstIndex: 1, lastIndex: 8, linkedSegments: 0, copiedSegments: 3 })
      expect(modified.filter(path => path.startsWith('/log'))).toEqual([])
      expect(progress.at(-1)).toMatchObject({ done: 2 * report.bytes, total: 2 * report.bytes })
      expect(await readCopy(fileSystem)).toEqual(entries(1, 8))
    },
  )

  it('copies what recovery keeps after a crash at any step of a truncation, rotation or reset', async () => {
    const { fileSystem: fs, wal } = await setUp({ reserveBytes: 0 })
    await wal.close()
    const images: SimulatedFileSystem[] = []
    fs.onOperation = () => void images.push(fs.crashImage({ seed: images.length }))
    const again = await openLog(fs, { reserveBytes: 0 })
    await again.append('x'.repeat(3000))
    await again.truncateAfter(5)
    await again.append('new')
    await again.rotate()
    await again.truncateBefore(5)
    await again.reset(20)
    await again.close()
    for (const fileSystem of images) {
      const report = await backupWal('/log', '/copy', { fileSystem })
      await using recovered = await openLog(fileSystem, { reserveBytes: 0 })
      await using copy = await openLog(fileSystem, { directory: '/copy', reserveBytes: 0 })
      expect(report).toMatchObject({ firstIndex: recovered.firstIndex, lastIndex: recovered.lastIndex })
      expect(await copy.append('next')).toBe(recovered.lastIndex + 1)
      expect((await copy.verify()).findings).toEqual([])
    }
  })

  it('completes if the writer deletes segments during the copy', async () => {
    const { fileSystem, wal } = await setUp()
    let truncation: Promise<void> | undefined
    fileSystem.slow = ({ path }) => (/^\/copy.*wal$/.test(path) ? (truncation ??= wal.truncateBefore(8)) : undefined)
    await backupWal('/log', '/copy', { fileSystem })
    expect(wal.firstIndex).toBe(8)
    expect(await readCopy(fileSystem)).toEqual(entries(1, 8))
  })

  it.each([1, 5])('finishes if the writer deletes %i segments whenever a checkpoint is read', async count => {
    const { fileSystem, wal } = await setUp()
    const consumer = wal.consumer('api')
    await consumer.checkpoint(1)
    let isWriting = false
    let reads = 0
    async function replaceOldestSegments() {
      isWriting = true
      reads++
      for (let i = 0; i < count; i++) {
        for (const data of entries(wal.lastIndex + 1, wal.lastIndex + 3)) await wal.append(data)
        await consumer.checkpoint(wal.firstIndex + 2)
        await wal.truncateBefore(wal.firstIndex + 3)
        await sleep(10)
      }
      isWriting = false
    }
    fileSystem.slow = ({ kind, path }) =>
      kind === 'read' && path.startsWith('/log/consumers/') && !isWriting ? replaceOldestSegments() : undefined

    const { lastIndex } = await backupWal('/log', '/copy', { fileSystem })
    expect(reads).toBeGreaterThan(0)
    expect(lastIndex).toBeGreaterThanOrEqual(consumer.checkpointIndex)
    expect(await readCopy(fileSystem)).toEqual(entries(1, lastIndex))
  })

  it.each([2, 7])('rejects and leaves no copy if entry %i is corrupt', async index => {
    const { fileSystem, corrupt } = await setUp()
    const segment = corrupt(index)
    expect(await walError(backupWal('/log', '/copy', { fileSystem }), 'WAL_CORRUPT')).toMatchObject({ segment })
    expect(await fileSystem.stat('/copy')).toBeUndefined()
  })

  it('backs up and restores a salvaged log with a gap', async () => {
    const { fileSystem, wal, corrupt } = await setUp()
    corrupt(2)
    await wal.close()
    await repairWal('/log', { fileSystem, strategy: 'salvage', dryRun: false, output: '/salvaged' })
    await backupWal('/salvaged', '/copy', { fileSystem })
    await backupWal('/copy', '/restored', { fileSystem })
    const findings = [{ kind: 'gap', firstIndex: 2, lastIndex: 2 }]
    expect(await verifyWal('/restored', { fileSystem })).toMatchObject({ entries: 7, findings })
  })

  it('rejects a missing source, an unusable target and an abort', async () => {
    const { fileSystem } = await setUp()
    await walError(backupWal('/missing', '/copy', { fileSystem }), 'WAL_NOT_FOUND')
    await walError(backupWal('/log', '/log', { fileSystem }), 'WAL_IO')
    await walError(backupWal('/log', '/log/copy', { fileSystem }), 'WAL_INVALID_OPTION')
    const controller = new AbortController()
    const options = { fileSystem, signal: controller.signal, onProgress: () => controller.abort() }
    expect(await rejection(backupWal('/log', '/copy', options))).toBe(controller.signal.reason)
    expect(await fileSystem.stat('/copy')).toBeUndefined()
  })

  it('works on a real disk while the writer appends, rotates and applies retention', async () => {
    const base = tempDirectory('backup')
    onTestFinished(() => rmSync(base, { recursive: true }))
    const options = { format, rotation: { maxEntries: 10 }, retention: { maxSegments: 3 } }
    await using wal = await openLog(join(base, 'log'), options)
    let acknowledged = await wal.append('entry 1')
    let isDone = false
    const write = async () => {
      while (!isDone) acknowledged = await wal.append(`entry ${wal.lastIndex + 1}`)
    }
    const backUp = async () => {
      for (let round = 0; round < 8; round++) {
        const expected = acknowledged
        const { directory, firstIndex, lastIndex } = await backupWal(wal.directory, join(base, `copy-${round}`))
        expect(lastIndex).toBeGreaterThanOrEqual(expected)
        await using copy = await openLog(directory)
        expect((await copy.getRange(firstIndex, lastIndex)).map(({ data }) => data)).toEqual(
          entries(firstIndex, lastIndex),
        )
      }
    }
    await Promise.all([write(), backUp().finally(() => (isDone = true))])
  })
})
