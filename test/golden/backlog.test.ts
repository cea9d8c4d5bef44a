import { cpSync, mkdirSync, readdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { directoryStore, type RestoreOptions, restoreWal, shipWal } from '../../src/extensions/ship/index.js'
import { openWal, text, type Wal } from '../../src/index.js'
import { walrus } from '../helpers/cli/in-process.js'
import { openLog } from '../helpers/open-log.js'
import { fromRoot } from '../helpers/project.js'
import { tempDirectory } from '../helpers/temp-directory.js'

/**
 * Archives of release 0.1 that end inside a backlog: `truncated` in a partial point that starts before its log did, and
 * `erased` in a point for salvage. Every later release must read them, so never regenerate them.
 */
const FOLDER = fromRoot('test', 'golden', 'format-0.1-backlog')

async function write(name: string, reclaim: (wal: Wal<string>) => Promise<unknown>): Promise<void> {
  const path = join(FOLDER, name)
  mkdirSync(path, { recursive: true })
  await using wal = await openLog()
  const ship = async () =>
    (await shipWal(wal, directoryStore(path), { objectMaxBytes: 64 << 10, compression: 'brotli' })).close()

  await wal.append('first', { key: 'doc' })
  await ship()
  await wal.rotate()
  await wal.append('second', { key: 'doc' })
  for (const data of ['third', 'fourth']) await wal.append(data.padEnd(40_000))
  await wal.append('summary', { key: 'doc', deletes: 'earlier' })
  await reclaim(wal)
  await ship()
  rmSync(join(path, 'objects', readdirSync(join(path, 'objects')).sort().at(-1)!))
}

function copyOf(name: string) {
  const root = tempDirectory('golden')
  onTestFinished(() => rmSync(root, { recursive: true }))
  const archive = join(root, 'archive')
  cpSync(join(FOLDER, name), archive, { recursive: true })
  return { archive, target: join(root, 'log') }
}

describe('an archive of release 0.1 with an unfinished backlog', () => {
  if (process.env['WALRUS_GOLDEN'] === 'backlog') {
    beforeAll(async () => {
      await write('truncated', wal => wal.truncateBefore(3, { keepHeld: false }))
      await write('erased', wal => wal.compact({ upTo: 5 }))
    })
  }

  it.each<[string, RestoreOptions, string[], object[]]>([
    ['truncated', {}, ['first', 'second', 'third'], []],
    ['erased', {}, ['first'], [{ firstIndex: 2, lastIndex: 3 }]],
    ['erased', { salvage: true }, ['first', 'third'], []],
  ])('is restored from the directory %s with %o', async (name, options, entries, lostRanges) => {
    const { archive, target } = copyOf(name)
    expect(await restoreWal(directoryStore(archive), target, options)).toMatchObject({ lostRanges })
    await using wal = await openWal(target, { encoding: text() })
    expect((await wal.replay().toArray()).map(({ data }) => data.trim())).toEqual(entries)
  })

  it('is reported by the commands verify-archive and restore', async () => {
    const { archive, target } = copyOf('erased')
    expect(await walrus(['verify-archive', archive, '--full'])).toMatchObject({
      status: 0,
      out: expect.stringContaining('unfinished, so a restore ends at entry 1'),
    })
    expect((await walrus(['restore', archive, target])).err).toContain('Lost entries 2 to 3')
  })
})
