import { mkdirSync, rmSync, symlinkSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { expect, it } from 'vitest'
import { shareWal } from '../../../src/extensions/shared/index.js'
import { json } from '../../../src/index.js'
import { CAN_SHARE } from '../../helpers/platform.js'
import { dataOf, sharedFixture } from '../../helpers/shared/fixture.js'

it.runIf(CAN_SHARE).each(['joined', 'created'])(
  'survives the removal of a link through which it has %s the log',
  async how => {
    const { directory, share } = sharedFixture('data/log')
    const link = `${dirname(directory)}-link`
    mkdirSync(dirname(directory))
    symlinkSync(dirname(directory), link)

    const first = how === 'joined' ? await share() : undefined
    await using wal = await shareWal(join(link, 'log'), { encoding: json(), timeoutMs: 100_000 })
    rmSync(link)
    await wal.append('before')
    await first?.close()
    await wal.append('after')
    expect(await dataOf(wal)).toEqual(['before', 'after'])
  },
)
