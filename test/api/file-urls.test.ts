import { existsSync, mkdirSync, readdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { firstValueFrom } from 'rxjs'
import { afterEach, beforeEach, expect, test } from 'vitest'
import { backupWal, inspectWal, repairWal, trimWal, verifyWal } from '../../src/extensions/admin/index.js'
import { shareWal } from '../../src/extensions/shared/index.js'
import { directoryStore, restoreWal, shipWal } from '../../src/extensions/ship/index.js'
import { followWal, openWal, snapshotStore, text, type Wal } from '../../src/index.js'
import { scanLog } from '../../src/rxjs.js'
import { closeAfterEach } from '../helpers/open-log.js'
import { tempDirectory } from '../helpers/temp-directory.js'

let root: string
beforeEach(() => {
  root = tempDirectory('url')
})
afterEach(() => rmSync(root, { recursive: true, force: true }))
const track = closeAfterEach()

/** A URL escapes the space and the percent sign, so one that is used as a string names another directory. */
const pathOf = (name: string) => join(root, `${name} 1%`)
const urlOf = (name: string) => pathToFileURL(`${pathOf(name)}/`)
const encoding = text()

async function openWithTwo(): Promise<Wal<string>> {
  const wal = track(await openWal(urlOf('log'), { encoding }))
  await wal.appendBatch(['a', 'b'])
  return wal
}

test('openWal() and followWal() take a file: URL, and report the path', async () => {
  const wal = await openWithTwo()
  const follower = track(await followWal(urlOf('log'), { encoding }))
  expect([wal.directory, follower.directory]).toEqual([pathOf('log'), pathOf('log')])
})

test('shareWal() takes a file: URL', async () => {
  const shared = track(await shareWal(urlOf('log'), { encoding }))
  expect(shared.directory).toBe(pathOf('log'))
})

test('the offline tools take a file: URL', async () => {
  const wal = await openWithTwo()
  await wal.rotate()
  await wal.close()
  expect(await inspectWal(urlOf('log'))).toMatchObject({ lastIndex: 2 })
  expect(await verifyWal(urlOf('log'))).toMatchObject({ findings: [] })

  await backupWal(urlOf('log'), urlOf('backup'))
  expect(await inspectWal(pathOf('backup'))).toMatchObject({ lastIndex: 2 })

  rmSync(join(pathOf('backup'), 'manifest'))
  await repairWal(urlOf('backup'), { strategy: 'salvage', dryRun: false, output: urlOf('repaired') })
  expect(await inspectWal(pathOf('repaired'))).toMatchObject({ lastIndex: 2 })

  await trimWal(urlOf('log'), { before: 3 })
  expect(await inspectWal(pathOf('log'))).toMatchObject({ firstIndex: 3 })
})

test('backup() and snapshotStore() take a file: URL', async () => {
  const wal = await openWithTwo()
  await wal.backup(urlOf('backup'))
  expect(await inspectWal(pathOf('backup'))).toMatchObject({ lastIndex: 2 })

  await snapshotStore<string>(urlOf('snapshots')).save(wal, 2, 'ab')
  expect(await snapshotStore<string>(pathOf('snapshots')).load(wal)).toMatchObject({ state: 'ab' })
})

test('directoryStore() and restoreWal() take a file: URL', async () => {
  mkdirSync(pathOf('archive'))
  const shipper = await shipWal(await openWithTwo(), directoryStore(urlOf('archive')))
  await shipper.flush()
  await shipper.close()

  await restoreWal(directoryStore(pathOf('archive')), urlOf('restored'))
  expect(await inspectWal(pathOf('restored'))).toMatchObject({ lastIndex: 2 })
})

test("a follower's consumer and view take a file: URL as their directory", async () => {
  await openWithTwo()
  const follower = track(await followWal(pathOf('log'), { encoding }))
  await follower.consumer('mailer', { directory: urlOf('checkpoints') }).checkpoint(1)
  const count = { initial: () => 0, evolve: (sum: number) => sum + 1, revision: 1, directory: urlOf('views') }
  expect(await firstValueFrom(scanLog(follower, 'count', count))).toBe(2)
  await follower.close()

  expect(readdirSync(pathOf('checkpoints'))).toContain('mailer')
  expect(existsSync(join(pathOf('views'), 'count'))).toBe(true)
})

test('refuses a URL with another scheme, without printing it', async () => {
  const error = await openWal(new URL('s3://user:secret@bucket/log')).catch((thrown: Error) => thrown)
  expect(error).toBeInstanceOf(TypeError)
  expect(String(error)).toContain('file: URL')
  expect(String(error)).not.toContain('secret')
})
