import { cpSync, mkdirSync, rmSync } from 'node:fs'
import { firstValueFrom } from 'rxjs'
import { beforeAll, beforeEach, describe, expect, it } from 'vitest'
import { scanLog } from '../../src/event-sourcing/scan-log/scan-log.js'
import { directoryStore, shipWal } from '../../src/extensions/ship/index.js'
import { json, type Wal } from '../../src/index.js'
import { useWorkingDirectory, walrus } from '../helpers/cli/in-process.js'
import { openLog } from '../helpers/open-log.js'
import { fromRoot } from '../helpers/project.js'

/**
 * An archive of release 0.1 with the entries 3 and 4, and a view's snapshot at index 3, in two parts. Every later release
 * must read it, so never regenerate it.
 */
const FOLDER = fromRoot('test', 'golden', 'format-0.1-archived-view')

interface Totals {
  sum: number
  padding: string
}

async function sumOf(wal: Wal<string>): Promise<number> {
  const view = scanLog(wal, 'totals', {
    initial: (): Totals => ({ sum: 0, padding: ' '.repeat(70_000) }),
    evolve: (state, data) => ({ ...state, sum: state.sum + Number(data) }),
    encoding: json<Totals>(),
    revision: 1,
  })
  return (await firstValueFrom(view)).sum
}

async function write(): Promise<void> {
  mkdirSync(FOLDER)
  await using wal = await openLog()
  await wal.appendBatch(['1', '20'])
  await wal.rotate()
  await wal.append('300')
  await sumOf(wal)
  await wal.truncateBefore(3, { keepHeld: false })
  await wal.append('4000')
  await (await shipWal(wal, directoryStore(FOLDER), { objectMaxBytes: 64 << 10, compression: 'brotli' })).close()
}

describe('an archive of release 0.1 with a view', () => {
  if (process.env['WALRUS_GOLDEN'] === 'archived-view') beforeAll(write)
  useWorkingDirectory()
  beforeEach(() => cpSync(FOLDER, 'archive', { recursive: true }))

  it('gives exact totals after a promotion', async () => {
    expect(await walrus('verify-archive archive --full')).toMatchObject({ status: 0 })
    expect(await walrus('restore archive log --promote')).toMatchObject({ status: 0 })
    await using wal = await openLog('log')
    expect([wal.firstIndex, await sumOf(wal)]).toEqual([3, 4321])
  })

  it('makes verify-archive and restore exit with 3 if the snapshot is missing', async () => {
    rmSync('archive/snapshots', { recursive: true })
    const out = expect.stringMatching(/The view 'totals'.*is missing.*archive: 1 lost view/s)
    expect(await walrus('verify-archive archive')).toMatchObject({ status: 3, out })
    const err = expect.stringMatching(/Restored entries 3 to 4.*The view 'totals'.*is missing/s)
    expect(await walrus('restore archive log')).toMatchObject({ status: 3, err })
  })
})
