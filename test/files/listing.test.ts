import * as fs from 'node:fs'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { canLinkFiles } from '../helpers/platform.js'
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
