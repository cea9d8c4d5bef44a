import * as fs from 'node:fs'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { listFolder } from '../../../src/extensions/files/listing.js'
import { canLinkDirectories, canLinkFiles, linkDirectory } from '../../helpers/platform.js'
import { reasons, setUp } from './rig.js'

// macOS and Windows do not allow such names.
it.runIf(process.platform === 'linux')('refuses a file whose name is not UTF-8, until it is renamed', async () => {
  const { path, run } = await setUp()
  const latin1 = Buffer.concat([Buffer.from(path('caf')), Buffer.from('é.log', 'latin1')])
  fs.writeFileSync(latin1, 'a\n')
  const { unread } = await run()
  fs.renameSync(latin1, path('cafe.log'))
  expect(unread).toMatchObject([{ isRefused: true, message: expect.stringContaining('not UTF-8') }])
  expect(await run()).toMatchObject({ entries: 1, unread: [] })
})

it.runIf(canLinkFiles())('logs a link into a missing folder, which does not fail health()', async () => {
  const { root, path, run, warnings } = await setUp()
  fs.mkdirSync(join(root, 'pod'))
  fs.writeFileSync(join(root, 'pod/0.log'), 'a\n')
  fs.symlinkSync(join(root, 'pod/0.log'), path('web.log'))
  await run()
  fs.rmSync(join(root, 'pod'), { recursive: true })
  expect(reasons(await run())).toEqual([['unreadable', false]])
  expect(warnings()).toEqual(['a path cannot be listed'])
})

it.runIf(canLinkDirectories())(
  'lists folders that all link to each other under a bounded number of paths',
  async () => {
    const { inbox, wal, path, run } = await setUp()
    const names = [...'abcdef']
    for (const name of names) fs.mkdirSync(path(name))
    for (const name of names) {
      fs.writeFileSync(path(`${name}/app.log`), `${name}\n`)
      for (const other of names) if (other !== name) linkDirectory(path(other), path(`${name}/${other}`))
    }
    const list = () => listFolder(inbox, /\.log$/, wal.directory)
    const [first, second] = await Promise.all([list(), list()])
    expect(first.files.size).toBe(6)
    // Each of the 30 links is reported once, and none fails health().
    expect([...first.errors.values()].map(({ isSelected }) => isSelected)).toEqual(Array(30).fill(false))
    // The 7 real folders, and 8 paths for each of the 30 links. There are 1,957 paths without a loop.
    expect(first.folders.size).toBeLessThanOrEqual(7 + 8 * 30)
    expect(second.keys).toEqual(first.keys)
    expect((await run()).unread[0]!.message).toContain('match selects')
  },
)

it.runIf(canLinkDirectories())('selects a file behind two links, if many releases link to its folder', async () => {
  const { path, run } = await setUp()
  fs.mkdirSync(path('shared/log'), { recursive: true })
  fs.writeFileSync(path('shared/log/app.log'), 'a\n')
  for (let i = 0; i < 20; i++) {
    fs.mkdirSync(path(`releases/${i}`), { recursive: true })
    linkDirectory(path('shared/log'), path(`releases/${i}/log`))
  }
  linkDirectory(path('releases/19'), path('current'))
  expect(await run({ match: /^current\/log\/app\.log$/ })).toMatchObject({ entries: 1, unread: [] })
})
