import { describe, expect, it } from 'vitest'
import type { RepairReport } from '../../src/core/types.js'
import { inspectWal, type RepairOptions, repairWal, verifyWal, type Wal } from '../../src/index.js'
import { SimulatedFileSystem } from '../../src/testing/index.js'
import { directory, openLogWithDefaults } from '../helpers/open-log.js'
import { flipBit } from '../helpers/small-log.js'
import { walError } from '../helpers/waiting.js'

const repaired = '/log.repaired'

const open = openLogWithDefaults({ io: 'buffered' })

/**
 * Entries 1 to 12, written by three openings in two segments; consumers at 3, 7 and 12, and the positions of views at 1 to 12, each as of
 * when its entry was the last.
 */
async function scene(format?: 'ndjson'): Promise<{ fs: SimulatedFileSystem; positions: string[] }> {
  const fs = new SimulatedFileSystem()
  const positions = ['']
  for (let opening = 0; opening < 3; opening++) {
    const wal = await open(fs, { format })
    if (opening === 1) await wal.rotate()
    for (let n = 1; n <= 4; n++) {
      const index = await wal.append(`entry ${wal.lastIndex + 1}`)
      const view = wal.consumer(`view${index}`, { from: index })
      await view.chunks().next()
      positions.push(view.position!)
      await view.close()
      await wal.deleteConsumer(`view${index}`)
    }
    if (opening === 2) for (const at of [3, 7, 12]) await wal.consumer(`at${at}`).checkpoint(at)
    await wal.close()
  }
  return { fs, positions }
}

async function damage(fs: SimulatedFileSystem, what: string): Promise<void> {
  for (const name of await fs.list(directory)) {
    if (!name.endsWith('.wal')) continue
    const at = fs.contents(`${directory}/${name}`).indexOf(what)
    if (at > 0) flipBit(fs, `${directory}/${name}`, at)
  }
}

function repair(fs: SimulatedFileSystem, options: Partial<RepairOptions> = {}): Promise<RepairReport> {
  return repairWal(directory, { strategy: 'salvage', dryRun: false, fileSystem: fs, ...options })
}

/** What a consumer is handed first, once something was written behind what was kept. */
async function firstOf(wal: Wal<string>, name: string): Promise<number | undefined> {
  const reading = wal.consumer(name, { skipGaps: true }).chunks()
  const { value } = await reading.next()
  await reading.return?.()
  return value?.[0]?.index
}

/** Whether a view at this position may go on: the index it is handed next, or the range it has to undo. */
async function resumed(wal: Wal<string>, position: string): Promise<number | [number, number]> {
  await using consumer = wal.consumer('resumed', { skipGaps: true })
  consumer.seek({ position })
  const reading = consumer.chunks()
  try {
    const { value } = await reading.next()
    return value![0]!.index
  } catch (error) {
    const { lost, firstIndex, lastIndex } = error as { lost?: string; firstIndex?: number; lastIndex?: number }
    expect(lost).toBe('after')
    return [firstIndex!, lastIndex!]
  } finally {
    await reading.return?.()
  }
}

describe.each([[undefined], ['ndjson']] as const)('places in a repaired log, format %s', format => {
  it('consumers go on in a log that was salvaged; views up to the first lost entry, and are told of the rest', async () => {
    const { fs, positions } = await scene(format)
    await damage(fs, 'entry 6')
    const report = await repair(fs)
    expect(report).toMatchObject({ lostRanges: [{ firstIndex: 6, lastIndex: 6 }] })
    expect(report.consumers).toEqual(
      ['at12', 'at3', 'at7'].map(name => {
        const index = Number(name.slice(2))
        return { name, checkpointIndex: index, repairedIndex: index }
      }),
    )
    await using wal = await open(fs, { directory: repaired })
    await wal.append('new')
    expect([await firstOf(wal, 'at3'), await firstOf(wal, 'at7'), await firstOf(wal, 'at12')]).toEqual([4, 8, 13])
    expect(await resumed(wal, positions[2]!)).toBe(3)
    expect(await resumed(wal, positions[5]!)).toBe(7)
    expect(await resumed(wal, positions[6]!)).toEqual([6, 6])
    expect(await resumed(wal, positions[12]!)).toEqual([6, 12])
  })

  it('consumers are capped where the log was cut', async () => {
    const { fs, positions } = await scene(format)
    await damage(fs, 'entry 6')
    const dry = await repair(fs, { strategy: 'truncate-at-damage', dryRun: true })
    const report = await repair(fs, { strategy: 'truncate-at-damage' })
    expect(report.consumers).toEqual([
      { name: 'at12', checkpointIndex: 12, repairedIndex: 5 },
      { name: 'at3', checkpointIndex: 3, repairedIndex: 3 },
      { name: 'at7', checkpointIndex: 7, repairedIndex: 5 },
    ])
    expect(dry.consumers).toEqual(report.consumers)
    expect((await verifyWal(repaired, { fileSystem: fs })).findings).toEqual([])
    const wal = await open(fs, { directory: repaired })
    expect([wal.lastIndex, await wal.append('another 6')]).toEqual([5, 6])
    expect([await firstOf(wal, 'at3'), await firstOf(wal, 'at7'), await firstOf(wal, 'at12')]).toEqual([4, 6, 6])
    expect(await resumed(wal, positions[5]!)).toBe(6)
    expect(await resumed(wal, positions[9]!)).toEqual([6, 9])
    await wal.close()
    // The history is that of the files, and no more than what the first opening knew.
    await using again = await open(fs, { directory: repaired })
    await again.append('7')
    expect([await resumed(again, positions[4]!), await resumed(again, positions[12]!)]).toEqual([5, [6, 12]])
    expect((await again.verify()).findings).toEqual([])
  })

  it('where nothing is lost every place is good', async () => {
    const { fs, positions } = await scene(format)
    const report = await repair(fs)
    expect(report.consumers.map(({ repairedIndex }) => repairedIndex)).toEqual([12, 3, 7])
    await using wal = await open(fs, { directory: repaired })
    await wal.append('13')
    for (let index = 1; index <= 12; index++) expect(await resumed(wal, positions[index]!)).toBe(index + 1)
    expect((await verifyWal(repaired, { fileSystem: fs })).findings).toEqual([])
  })

  it('a repaired log that is repaired again keeps the places it has, over the gap it knows', async () => {
    const { fs } = await scene(format)
    await damage(fs, 'entry 6')
    await repair(fs)
    const wal = await open(fs, { directory: repaired })
    await wal.append('13')
    const view = wal.consumer('view', { from: 13 })
    await view.chunks().next()
    const position = view.position!
    await view.checkpoint()
    await wal.close()
    const report = await repairWal(repaired, { strategy: 'salvage', dryRun: false, output: '/twice', fileSystem: fs })
    expect(report.consumers).toContainEqual({ name: 'view', checkpointIndex: 13, repairedIndex: 13 })
    await using twice = await open(fs, { directory: '/twice' })
    await twice.append('14')
    expect([await resumed(twice, position), await firstOf(twice, 'at7')]).toEqual([14, 8])
  })
})

describe('a checkpoint that is of no use', () => {
  async function withJunk(): Promise<SimulatedFileSystem> {
    const { fs } = await scene()
    fs.place(`${directory}/consumers/at7`, Buffer.alloc(8192, 7))
    return fs
  }

  it('is a finding of verifying, open and closed, and a state of its consumer', async () => {
    const fs = await withJunk()
    const finding = { kind: 'checkpoint', segment: `${directory}/consumers/at7` }
    const report = await verifyWal(directory, { fileSystem: fs })
    expect(report).toMatchObject({ ok: false, findings: [finding] })
    const info = (await inspectWal(directory, { fileSystem: fs })).consumers.find(({ name }) => name === 'at7')
    expect(info).toMatchObject({ state: 'stopped', error: { code: 'WAL_CORRUPT' } })
    await using wal = await open(fs)
    expect(await wal.verify()).toMatchObject({ ok: false, findings: [finding] })
    expect(wal.consumers().find(({ name }) => name === 'at7')).toMatchObject({ state: 'stopped' })
    wal.consumer('at7').seek(8)
    await wal.consumer('at7').close()
    expect(wal.consumers().find(({ name }) => name === 'at7')).toMatchObject({ state: 'idle', checkpointIndex: 7 })
  })

  it('one of another log is a finding too', async () => {
    const { fs } = await scene()
    const other = await scene()
    fs.place(`${directory}/consumers/at7`, other.fs.contents(`${directory}/consumers/at7`))
    expect((await verifyWal(directory, { fileSystem: fs })).findings).toMatchObject([{ kind: 'checkpoint' }])
    const report = await repair(fs)
    expect(report.consumers[2]).toMatchObject({ name: 'at7', error: { code: 'WAL_MISMATCH' } })
    await using wal = await open(fs, { directory: repaired })
    await walError(wal.consumer('at7').chunks().next(), 'WAL_MISMATCH')
  })

  it('goes along with a repair, whose report says so: its consumer must not look as if it had never run', async () => {
    const fs = await withJunk()
    const report = await repair(fs)
    expect(report.findings).toMatchObject([{ kind: 'checkpoint' }])
    expect(report.consumers[2]).toMatchObject({ name: 'at7', error: { code: 'WAL_CORRUPT' } })
    expect(report.consumers[2]).not.toHaveProperty('repairedIndex')
    await using wal = await open(fs, { directory: repaired })
    await walError(wal.consumer('at7').chunks().next(), 'WAL_CORRUPT')
    expect(wal.consumer('at12').checkpointIndex).toBe(12)
  })

  it('a place that had been lost before the repair still is', async () => {
    const { fs } = await scene()
    const wal = await open(fs)
    await wal.truncateAfter(10)
    await wal.append('another 11')
    await wal.append('another 12')
    await wal.close()
    const report = await repair(fs)
    expect(report.consumers[0]).toMatchObject({ name: 'at12', error: { code: 'WAL_TRUNCATED', lost: 'after' } })
    await using again = await open(fs, { directory: repaired })
    const error = await walError(again.consumer('at12').chunks().next(), 'WAL_TRUNCATED')
    expect(error).toMatchObject({ lost: 'after', firstIndex: 11, lastIndex: 12 })
  })
})
