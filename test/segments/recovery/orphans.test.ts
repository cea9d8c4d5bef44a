import { existsSync, mkdirSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import { openLog } from '../../helpers/open-log.js'
import { copyOpenLog } from '../../helpers/platform.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

let root: string
beforeEach(() => {
  root = tempDirectory('leftovers')
})
afterEach(() => rmSync(root, { recursive: true }))

const inRoot = (...path: string[]) => join(root, ...path)

/** Creates the files that a writer killed after two entries would leave. */
async function killedLog(directory: string): Promise<void> {
  await using wal = await openLog(inRoot('living'))
  await wal.appendBatch(['one', 'two'])
  copyOpenLog(inRoot('living'), directory)
}

describe('orphan files', () => {
  it('recovers although a partial segment occupies the temporary name', async () => {
    await killedLog(inRoot('killed'))
    writeFileSync(inRoot('killed', 'next.tmp'), 'half a header')
    await using wal = await openLog(inRoot('killed'))
    expect((await wal.getRange(1, 2)).map(({ data }) => data)).toEqual(['one', 'two'])
    expect(wal.recoveryReport.removedFiles).toContain(`${inRoot('killed')}/next.tmp`)
    expect(existsSync(inRoot('killed', 'next.tmp'))).toBe(false)
  })

  it('deletes a partial watermark', async () => {
    await killedLog(inRoot('killed'))
    writeFileSync(inRoot('killed', 'watermark.tmp'), 'half a watermark')
    await using wal = await openLog(inRoot('killed'))
    expect(wal.lastIndex).toBe(2)
    expect(existsSync(inRoot('killed', 'watermark.tmp'))).toBe(false)
  })

  it('creates the log although an interrupted creation left a partial manifest', async () => {
    mkdirSync(inRoot('new'))
    writeFileSync(inRoot('new', 'manifest.tmp'), 'half a manifest')
    writeFileSync(inRoot('new', 'next.tmp'), '')
    await using wal = await openLog(inRoot('new'))
    expect(await wal.append('first')).toBe(1)
  })
})
