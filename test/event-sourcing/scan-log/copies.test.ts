import { firstValueFrom } from 'rxjs'
import { expect, onTestFinished, test, vi } from 'vitest'
import { backupWal, copyWal, repairWal, trimWal, verifyWal } from '../../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { json, openWal, type Wal } from '../../../src/index.js'
import { scanLog } from '../../../src/rxjs.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { flipBit } from '../../helpers/small-log.js'

const FOLDER = '/log/snapshots/count'
const count = (wal: Wal<string>, name = 'count') => scanLog(wal, name, { initial: () => 0, evolve: sum => sum + 1 })

/** Four entries, each in its own run and segment. The view has snapshots at 3 and 4. */
async function setUp(firstIndex = 3) {
  const fileSystem = new SimulatedFileSystem()
  async function open(path = '/log') {
    const wal = await openWal(path, { encoding: json<string>(), fileSystem, logger: fakeLogger().logger })
    onTestFinished(() => wal.close())
    return wal
  }
  for (const text of ['one', 'two', 'three', 'four']) {
    await using wal = await open()
    await wal.append(text)
    await wal.rotate()
    await firstValueFrom(count(wal))
  }
  await trimWal('/log', { before: firstIndex, fileSystem })
  return { fileSystem, open, countIn: async (path: string) => firstValueFrom(count(await open(path))) }
}

test.each([1, 3, 4, 5])('a backup and a repair of a log that starts at %i keep its view', async firstIndex => {
  const { fileSystem, countIn } = await setUp(firstIndex)
  expect((await backupWal('/log', '/copy', { fileSystem })).warnings).toEqual([])
  expect((await repairWal('/log', { strategy: 'salvage', dryRun: false, fileSystem })).findings).toEqual([])
  for (const path of ['/copy', '/log.repaired']) {
    expect((await verifyWal(path, { fileSystem })).findings).toEqual([])
    expect(await countIn(path)).toBe(4)
  }
})

test('a backup lists again if the snapshots that it has listed are pruned', async () => {
  const { fileSystem, countIn } = await setUp()
  const list = fileSystem.listSync.bind(fileSystem)
  const stale = [['0000000000000001-00000000000001.snapshot']]
  vi.spyOn(fileSystem, 'listSync').mockImplementation(path => (path === FOLDER && stale.pop()) || list(path))
  expect((await backupWal('/log', '/copy', { fileSystem })).warnings).toEqual([])
  expect(await countIn('/copy')).toBe(4)
})

test.each(['corrupt', 'abandoned', 'truncated', 'reset'])('reports a view that is %s, and backs up', async kind => {
  const { fileSystem, open, countIn } = await setUp(2)
  const wal = await open()
  if (kind === 'corrupt') for (const name of fileSystem.listSync(FOLDER)) flipBit(fileSystem, `${FOLDER}/${name}`, 30)
  if (kind === 'truncated') await wal.truncateAfter(2)
  if (kind === 'reset') await wal.reset(100)
  await wal.appendBatch(['a', 'b', 'c'])
  if (kind === 'abandoned') {
    await wal.consumer('walrus.view.count').seek('end')
    await wal.truncateBefore(7, { keepHeld: false })
  }

  expect((await wal.backup('/copy')).warnings.at(-1)).toContain(`${FOLDER} has no snapshot that fits`)
  for (const { findings } of [await wal.verify(), await verifyWal('/copy', { fileSystem })])
    expect(findings.at(-1)?.kind).toBe('snapshot')
  expect(fileSystem.listSync('/copy/snapshots/count')).toHaveLength(2)
  await expect(countIn('/copy')).rejects.toMatchObject({ code: 'WAL_TRUNCATED' })
})

test('a dry run shows which strategy of repair keeps a view', async () => {
  const { fileSystem, countIn } = await setUp(2)
  const segments = fileSystem.listSync('/log').filter(name => name.endsWith('.wal'))
  const path = `/log/${segments.find(name => fileSystem.contents(`/log/${name}`).includes('three'))}`
  flipBit(fileSystem, path, fileSystem.contents(path).indexOf('three'))
  const cut = await repairWal('/log', { strategy: 'truncate-at-damage', fileSystem })
  const salvaged = await repairWal('/log', { strategy: 'salvage', dryRun: false, fileSystem })
  expect([cut, salvaged].map(({ findings }) => findings.some(({ kind }) => kind === 'snapshot'))).toEqual([true, false])
  expect(await countIn('/log.repaired')).toBe(4)
})

test('a dry run of repair reports no loss if the view saves meanwhile', async () => {
  const { fileSystem, open } = await setUp()
  const wal = await open()
  const save = vi.fn(async () => {
    fileSystem.slow = undefined
    await wal.append('five')
    await firstValueFrom(count(wal))
  })
  const onProgress = vi.fn().mockImplementationOnce(() => (fileSystem.slow = save))
  expect((await repairWal('/log', { strategy: 'salvage', fileSystem, onProgress })).findings).toEqual([])
  expect(save).toHaveBeenCalledOnce()
})

test.each(['verifyWal()', 'wal.verify()'])(
  '%s reports no loss if the log passes the snapshots that it reads',
  async call => {
    const { fileSystem, open } = await setUp()
    const wal = await open()
    async function saveAndTrim() {
      fileSystem.slow = undefined
      await wal.append('five')
      await firstValueFrom(count(wal))
      await wal.truncateBefore(6)
    }
    fileSystem.slow = ({ path }) => (path.endsWith('.snapshot') ? saveAndTrim() : undefined)

    const { findings } = await (call === 'verifyWal()' ? verifyWal('/log', { fileSystem }) : wal.verify())
    expect(findings).toEqual([])
    expect(wal.firstIndex).toBe(6)
  },
)

test.each([
  ['five', false],
  ['six', true],
])("if entry '%s' is lost, a repair advises skipGaps only if it leaves a gap", async (lost, hasGap) => {
  const { fileSystem, open } = await setUp(5)
  const wal = await open()
  for (const text of ['five', 'six', 'seven']) {
    await wal.append(text)
    await wal.rotate()
  }
  await wal.close()
  const segments = fileSystem.listSync('/log').filter(name => name.endsWith('.wal'))
  await fileSystem.unlink(`/log/${segments.find(name => fileSystem.contents(`/log/${name}`).includes(`"${lost}"`))}`)

  const { findings, warnings } = await repairWal('/log', { strategy: 'salvage', fileSystem })
  expect(warnings.some(warning => warning.includes("'count'"))).toBe(hasGap)
  expect(findings.some(({ kind }) => kind === 'snapshot')).toBe(!hasGap)
})

test('copyWal() says that it has left a view behind', async () => {
  const { open } = await setUp()
  expect(await copyWal(await open(), await open('/copy'))).toMatchObject({
    lostConsumers: [{ name: 'walrus.view.count' }],
  })
})
