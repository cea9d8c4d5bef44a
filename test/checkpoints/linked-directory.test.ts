import { mkdirSync, readdirSync, renameSync, rmSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it, onTestFinished } from 'vitest'
import { inspectWal, verifyWal } from '../../src/extensions/admin/index.js'
import { followWal } from '../../src/index.js'
import { openLog } from '../helpers/open-log.js'
import { canLinkFiles } from '../helpers/platform.js'
import { tempDirectory } from '../helpers/temp-directory.js'
import { walError } from '../helpers/waiting.js'

describe.runIf(canLinkFiles())('a consumers directory that is a symbolic link', () => {
  async function setUp() {
    const root = tempDirectory('linked')
    const [directory, elsewhere] = [join(root, 'log'), join(root, 'elsewhere')]
    const wal = await openLog(directory)
    onTestFinished(() =>
      wal
        .close()
        .catch(() => undefined)
        .then(() => rmSync(root, { recursive: true })),
    )
    await wal.append('a')
    return { wal, directory, elsewhere, link: join(directory, 'consumers') }
  }

  it('is refused by the writer and the tools, and not read by a follower', async () => {
    const { wal, directory, elsewhere, link } = await setUp()
    await wal.consumer('view').checkpoint(1)
    await wal.close()
    renameSync(link, elsewhere)
    symlinkSync(elsewhere, link)
    for (const use of [openLog, inspectWal, verifyWal])
      expect((await walError(use(directory), 'WAL_IO')).message).toContain('symbolic link')
    await using follower = await followWal(directory)
    expect(follower.consumers()).toEqual([])
  })

  it('is not written through if it appears while the log is open', async () => {
    const { wal, elsewhere, link } = await setUp()
    mkdirSync(elsewhere)
    rmSync(link, { recursive: true })
    symlinkSync(elsewhere, link)
    await walError(wal.consumer('view').checkpoint(1), 'WAL_FAILED')
    await wal.close().catch(() => undefined)
    expect(readdirSync(elsewhere)).toEqual([])
  })

  it("is allowed as a consumer's own directory", async () => {
    const { wal, elsewhere } = await setUp()
    mkdirSync(elsewhere)
    symlinkSync(elsewhere, `${elsewhere}-link`)
    await wal.consumer('view', { directory: `${elsewhere}-link` }).checkpoint(1)
    expect(readdirSync(elsewhere)).toEqual(['view'])
  })
})
