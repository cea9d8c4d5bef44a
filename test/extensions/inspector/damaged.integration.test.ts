import { cpSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { expect, it, onTestFinished } from 'vitest'
import { repairWal } from '../../../src/extensions/admin/index.js'
import { followWal, openWal, text } from '../../../src/index.js'
import { walrus } from '../../helpers/cli/in-process.js'
import {
  click,
  closedLog,
  createLog,
  expectText,
  HOSTS,
  inspect,
  inspectFromOutside,
  inspectIn,
  openView,
  page,
  row,
  spareDirectory,
} from './browser.js'

const encoding = { ...text(), name: 'json' }

/** Changes a byte of the second of three segments. */
async function damagedLog(offsetIn: (bytes: Buffer) => number) {
  const wal = await createLog()
  const { path } = wal.segments()[1]!
  await wal.close()
  const intact = readFileSync(path)
  const bytes = Buffer.from(intact)
  bytes[offsetIn(bytes)]! ^= 1
  writeFileSync(path, bytes)
  return { directory: wal.directory, path, intact }
}

async function replaceWithAnotherLog(directory: string): Promise<void> {
  rmSync(directory, { recursive: true })
  const wal = await openWal(directory, { encoding })
  await wal.append('"another log"')
  await wal.close()
}

it('starts despite a damaged header, names the segment and the next step, and notices the mend', async () => {
  const { directory, path, intact } = await damagedLog(() => 40)
  await inspectFromOutside(directory, 'overview')
  await expectText('health').toBe('Unhealthy')
  await expectText('verdict').toContain(`walrus-wal repair ${directory} --dry-run`)
  await page.getByRole('link', { name: 'Show the damaged segment' }).click()
  await expectText('File').toBe(path)
  await expectText('Entries').toBe('100 (101 to 200)')
  await expectText('Integrity').toContain('corrupt')

  writeFileSync(path, intact)
  await openView('entries')
  await expectText(row(300)).toContain('Ann')
})

it('does not call the neighbor of a missing segment damaged', async () => {
  const { directory, path } = await damagedLog(() => 40)
  rmSync(path)
  await inspectFromOutside(directory, 'verify')
  await expectText('verification').toContain('missing')
  expect(await page.getByRole('link', { name: 'Show the damaged segment' }).count()).toBe(0)
  await openView('segments')
  await expectText('Integrity').not.toContain('missing')
})

it('opens Segments on the damaged one, and verifies the repaired log after the swap', async () => {
  const { directory, path } = await damagedLog(bytes => bytes.indexOf('"order":150'))
  await inspectFromOutside(directory, 'verify')
  await click('Verify')
  await expectText('verdict').toContain('walrus-wal repair')
  await openView('segments')
  await expectText('File').toBe(path)

  const spare = spareDirectory()
  await repairWal(directory, { strategy: 'truncate-at-damage', dryRun: false, output: `${spare}/repaired` })
  renameSync(directory, `${spare}/damaged`)
  renameSync(`${spare}/repaired`, directory)
  await openView('verify')
  await expectText('verification').toContain('Not verified')
  await click('Verify')
  await expectText('verification').toContain('No corruption found: 149 intact entries')
  await expectText('health').toBe('No problem recorded')
})

it.each(HOSTS)('advises a restore from the archive in the %s, which loses nothing', async host => {
  const { directory, path, intact } = await damagedLog(bytes => bytes.indexOf('"order":150'))
  const damaged = readFileSync(path)
  const [archive, spare] = [spareDirectory(), spareDirectory()]
  writeFileSync(path, intact)
  expect(await walrus(`ship ${directory} ${archive} --once`)).toMatchObject({ status: 0 })
  const wal = await openWal(directory, { encoding })
  onTestFinished(() => wal.close())
  await wal.append('"not yet shipped"')
  writeFileSync(path, damaged)
  await inspectIn(host, wal, 'verify')
  await click('Verify')
  await expectText('verdict').toMatch(/"walrus-wal ship --once".*"walrus-wal restore --promote".*"walrus-wal repair/)

  await wal.close()
  expect(await walrus(`ship ${directory} ${archive} --once`)).toMatchObject({ status: 0 })
  expect(await walrus(`restore ${archive} ${spare}/restored --promote`)).toMatchObject({ status: 0 })
  const restored = await openWal(`${spare}/restored`, { encoding })
  onTestFinished(() => restored.close())
  await inspectIn(host, restored, 'verify')
  await click('Verify')
  await expectText('verification').toContain('No corruption found: 301 intact entries')
})

it('shows the log that has replaced the directory, also an older copy of the same one', async () => {
  const directory = await closedLog()
  const copy = `${spareDirectory()}/copy`
  cpSync(directory, copy, { recursive: true })
  const wal = await openWal(directory, { encoding })
  await wal.append('"newer"')
  await wal.close()
  await inspectFromOutside(directory, 'entries')
  await expectText('range').toBe('301 entries')

  rmSync(directory, { recursive: true })
  await expectText(page.getByRole('alert').first()).toContain('There is no log')
  cpSync(copy, directory, { recursive: true })
  await expectText('range').toBe('300 entries')
  await replaceWithAnotherLog(directory)
  await expectText(row(1)).toContain('another log')
})

it('asks for a restart if the directory of an embedded follower is replaced', async () => {
  const directory = await closedLog()
  const follower = await followWal(directory, { encoding })
  onTestFinished(() => follower.close())
  await inspect(follower, 'entries')
  await expectText(row(300)).toContain('Ann')
  await replaceWithAnotherLog(directory)
  await expectText(page.getByRole('alert').first()).toContain('Restart the inspector')
  await expectText('verification').toContain('1 intact entry')
})
