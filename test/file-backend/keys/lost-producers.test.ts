import { readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it, onTestFinished } from 'vitest'
import { repairWal, verifyWal } from '../../../src/extensions/admin/index.js'
import { CallRunner } from '../../../src/extensions/calls/call-runner.js'
import { encodeCall } from '../../../src/extensions/calls/messages.js'
import { readGauges } from '../../../src/extensions/telemetry/metrics/gauges.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { followWal, health, openWal, text, type Wal } from '../../../src/index.js'
import { walrus } from '../../helpers/cli/in-process.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { closeAfterEach, openLog } from '../../helpers/open-log.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { walError } from '../../helpers/waiting.js'
import { FORMATS, sequences } from './fixture.js'

const track = closeAfterEach(() => undefined)
const producer = (sequence: number) => ({ producer: { id: 'import', sequence } })
const gaugeOf = (wal: Parameters<typeof readGauges>[0]) =>
  readGauges(wal).find(({ name }) => name === 'walrus_producers')?.value

async function expectRefused(wal: Wal<string>): Promise<void> {
  expect(health(wal).reasons).toContainEqual(expect.stringContaining('producer sequences were lost'))
  await walError(wal.append('again', producer(1)), 'WAL_CORRUPT')
  await walError(wal.appendBatch([], producer(100)), 'WAL_CORRUPT')
  await walError(wal.append('new', { producer: { id: 'other', sequence: 1 } }), 'WAL_CORRUPT')
  await walError(wal.lastSequence('import'), 'WAL_CORRUPT')
  await walError(wal.deleteProducer('import'), 'WAL_CORRUPT')
  expect(gaugeOf(wal)).toBeUndefined()
  expect((await wal.get(await wal.append('plain'))).data).toBe('plain')
}

describe.each(FORMATS)('producers behind a bad block (%s)', format => {
  const open = async (fs: SimulatedFileSystem, directory = '/log') =>
    track(await openLog(fs, { format, directory, logger: fakeLogger().logger }))

  /** Entry 5 of 10 is corrupt. */
  async function setUp() {
    const fs = new SimulatedFileSystem()
    const first = await open(fs)
    for (let n = 1; n <= 10; n++) await first.append(`<entry ${n}>`, producer(n))
    const { path } = first.segments()[0]!
    await first.close()

    const bytes = Buffer.from(fs.contents(path))
    bytes[bytes.indexOf('<entry 5>') + 1]! ^= 1
    fs.place(path, bytes)
    return { fs, wal: await open(fs) }
  }

  it.each(['a rotation', 'a truncation'])('are refused after %s, while other calls work', async event => {
    const { fs, wal } = await setUp()
    await wal.rotate()
    if (event === 'a truncation') await wal.truncateAfter((await wal.append('removed')) - 1)
    await expectRefused(wal)
    expect((await wal.replay({ to: 4 }).toArray()).length).toBe(4)

    await expectRefused(await open(fs.kill()))
  })

  it('do not stop the functions of serve', async () => {
    const { wal } = await setUp()
    await wal.rotate()
    await expectRefused(wal)

    const timeoutMs = 60_000
    const runner = await CallRunner.create({ serve: () => ({ add: () => wal.append('called') }) }, wal, timeoutMs)
    const reply = await runner.run(encodeCall({ name: 'add', args: [], timeoutMs }), { bytes: 1000, name: 'the limit' })
    expect(JSON.parse(reply)).toEqual({ value: 12 })
    await runner.stop(timeoutMs)
  })

  it('are refused after a crash', async () => {
    const { fs, wal } = await setUp()
    // Recovery then starts after the block, and does not meet it before it looks for the producers.
    for (let n = 0; n < 40; n++) await wal.append('x'.repeat(1 << 17))
    await expectRefused(await open(fs.kill()))
  })

  it('stay refused after retention, a restart and a backup', async () => {
    const { fs, wal } = await setUp()
    await wal.rotate()
    await wal.append('plain')
    await wal.rotate()
    await wal.truncateBefore(12)
    const findings = [{ kind: 'corrupt', message: expect.stringContaining('producer sequences were lost') }]
    expect(await wal.verify()).toMatchObject({ ok: false, findings })
    await expectRefused(wal)
    await wal.backup('/backup')
    await wal.close()

    for (const directory of ['/log', '/backup']) {
      expect(await verifyWal(directory, { fileSystem: fs })).toMatchObject({ ok: false, findings })
      await expectRefused(await open(fs, directory))
    }
    const follower = track(await followWal('/log', { fileSystem: fs, encoding: text() }))
    await walError(follower.producers(), 'WAL_CORRUPT')
    const plan = await repairWal('/log', { strategy: 'salvage', dryRun: true, fileSystem: fs })
    expect(plan.findings).toMatchObject(findings)
    expect(plan.warnings).toContainEqual(expect.stringContaining('Check producers()'))
  })

  it('are rebuilt by a repair', async () => {
    const { fs, wal } = await setUp()
    await wal.rotate()
    await wal.append('plain')
    await wal.close()

    const { output } = await repairWal('/log', { strategy: 'salvage', dryRun: false, fileSystem: fs })
    expect((await verifyWal(output, { fileSystem: fs })).findings).toMatchObject([{ kind: 'gap' }])
    const repaired = await open(fs, output)
    expect([await sequences(repaired), health(repaired).ok]).toEqual([{ import: 10 }, true])
    await walError(repaired.append('again', producer(10)), 'WAL_DUPLICATE')
  })
})

it('does not turn lost producers into none in the copy of a log with gaps', async () => {
  const root = tempDirectory('lost-producers')
  onTestFinished(() => rmSync(root, { recursive: true }))
  const open = () => openWal(join(root, 'log'), { encoding: text(), logger: fakeLogger().logger })
  const first = await open()
  for (let n = 1; n <= 3; n++) await first.append(`<entry ${n}>`, producer(n))
  const { path } = first.segments()[0]!
  await first.close()
  writeFileSync(path, readFileSync(path, 'latin1').replace('<entry 1>', '<entry ?>'), 'latin1')

  const wal = await open()
  await wal.rotate()
  await wal.truncateBefore(await wal.append('plain'))
  await wal.close()

  expect((await walrus(['copy', wal.directory, join(root, 'copy')])).err).toContain('WAL_CORRUPT')
})

describe('producers behind a block that gives EIO', () => {
  const open = async (fs: SimulatedFileSystem) => track(await openLog(fs, { logger: fakeLogger().logger }))

  /** The block is in the first segment, far from both of its ends. */
  async function setUp() {
    const fs = new SimulatedFileSystem()
    const first = await open(fs)
    for (let n = 1; n <= 20; n++) await first.append('x'.repeat(1 << 15), producer(n))
    const { path } = first.segments()[0]!
    await first.close()

    const offset = 5 << 15
    const failReads = (isFailing = () => true) =>
      fs.failNth(1, {
        sticky: true,
        filter: ({ kind, position = 0, length = 0, ...file }) =>
          kind === 'read' && file.path === path && position <= offset && offset < position + length && isFailing(),
      })
    return { fs, failReads }
  }

  it('are refused after a rotation if the error persists', async () => {
    const { fs, failReads } = await setUp()
    failReads()
    const wal = await open(fs)
    await wal.rotate()
    await expectRefused(wal)
  })

  it('are kept if the error passes', async () => {
    const { fs, failReads } = await setUp()
    let failuresLeft = Infinity
    failReads(() => failuresLeft-- > 0)
    const wal = await open(fs)
    failuresLeft = 3
    await wal.rotate()
    expect(await sequences(wal)).toEqual({ import: 20 })
  })

  it('are kept by refusing a truncation', async () => {
    const { fs } = await setUp()
    const first = await open(fs)
    await first.rotate()
    await first.append('x', producer(21))
    const { path } = (await first.rotate())!
    await first.close()

    const wal = await open(fs)
    fs.failNth(1, { sticky: true, filter: operation => operation.kind === 'read' && operation.path === path })
    await walError(wal.truncateAfter(20), 'WAL_IO')
    expect(wal.status).toBe('open')
    expect(await sequences(await open(fs.kill()))).toEqual({ import: 21 })
  })
})

it('counts the producers in a gauge, also after a restart and on a follower', async () => {
  const fs = new SimulatedFileSystem()
  const wal = await openLog(fs)
  expect(gaugeOf(wal)).toBe(0)
  for (const id of ['a', 'b', 'c']) await wal.append('x', { producer: { id, sequence: 1 } })
  await wal.deleteProducer('b')
  await wal.append('plain')
  expect(gaugeOf(wal)).toBe(2)
  await wal.close()

  const reopened = track(await openLog(fs))
  await reopened.append('plain')
  expect(gaugeOf(reopened)).toBe(2)
  await reopened.rotate()
  expect(gaugeOf(reopened)).toBe(2)
  expect(gaugeOf(track(await followWal('/log', { fileSystem: fs, encoding: text() })))).toBe(2)
})
