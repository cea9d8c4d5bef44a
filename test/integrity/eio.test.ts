import { describe, expect, it } from 'vitest'
import { repairWal, verifyWal } from '../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { openWal, text } from '../../src/index.js'

const directory = '/log'
const volumeIsDown = { code: 'WAL_IO', message: expect.stringContaining('The volume may be down') }

async function createLog(entryBytes = 1000) {
  const fileSystem = new SimulatedFileSystem()
  const wal = await openWal(directory, { encoding: text(), fileSystem })
  for (let index = 1; index <= 20; index++) await wal.append('x'.repeat(entryBytes))
  const { path } = wal.segments()[0]!
  return { fileSystem, wal, path }
}

function failBytes(fileSystem: SimulatedFileSystem, file: string, from: number, to: number): void {
  fileSystem.failNth(1, {
    sticky: true,
    filter: ({ kind, path, position = 0, length = 0 }) =>
      kind === 'read' && path === file && position < to && position + length > from,
  })
}

const salvage = (fileSystem: SimulatedFileSystem) =>
  repairWal(directory, { strategy: 'salvage', dryRun: false, fileSystem })

describe('EIO', () => {
  it.each([1, 3, 12, Infinity])('never costs an entry if %d reads in a row fail, wherever they start', async count => {
    const { fileSystem: original, wal } = await createLog()
    await wal.close()
    for (let first = 1, hasFailed = true; hasFailed; first++) {
      const fileSystem = original.killImage({ seed: 0 })
      let reads = 0
      const fault = fileSystem.failNth(1, {
        sticky: true,
        filter: ({ kind }) => kind === 'read' && ++reads >= first && reads < first + count,
      })
      const outcome = await salvage(fileSystem).catch(error => error)
      hasFailed = fault.fired > 0

      if (outcome instanceof Error) {
        expect(outcome).toMatchObject({ code: 'WAL_IO' })
        expect(await fileSystem.stat(`${directory}.repaired`)).toBeUndefined()
      } else expect(outcome).toMatchObject({ keptEntries: 20, lostRanges: [], findings: [] })
    }
  })

  it('stops verify and repair if too much of a file is unreadable', async () => {
    const { fileSystem, wal, path } = await createLog(60_000)
    await wal.close()
    failBytes(fileSystem, path, 4096, Infinity)
    await expect(salvage(fileSystem)).rejects.toMatchObject(volumeIsDown)
    await expect(verifyWal(directory, { fileSystem })).rejects.toMatchObject(volumeIsDown)
  })

  it('is confined to its block by verify() of an open log', async () => {
    const { fileSystem, wal, path } = await createLog()
    failBytes(fileSystem, path, 8192, 12_288)
    expect((await wal.verify()).entries).toBeGreaterThanOrEqual(15)
    await wal.close()
  })

  it('makes a repair warn if it hides the end of a crashed log', async () => {
    const { fileSystem: running, wal, path } = await createLog()
    const { bytes } = wal.segments()[0]!
    const fileSystem = running.killImage({ seed: 0 })
    await wal.close()
    fileSystem.remove(`${directory}/watermark`)
    failBytes(fileSystem, path, bytes - 1, bytes)
    expect((await salvage(fileSystem)).warnings).toEqual([
      expect.stringMatching(/entries after \d+, they may be lost too/),
    ])
  })

  it('never makes openWal() cut a crashed log', async () => {
    const { fileSystem: running, wal, path } = await createLog()
    const { bytes } = wal.segments()[0]!
    const fileSystem = running.killImage({ seed: 0 })
    await wal.close()
    fileSystem.remove(`${directory}/watermark`)
    failBytes(fileSystem, path, bytes - 1, bytes)
    await expect(openWal(directory, { encoding: text(), fileSystem })).rejects.toMatchObject({ code: 'WAL_IO' })

    fileSystem.clearFaults()
    const reopened = await openWal(directory, { encoding: text(), fileSystem })
    expect(reopened.lastIndex).toBe(20)
    await reopened.close()
  })
})
