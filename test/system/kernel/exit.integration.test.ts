import { rmSync } from 'node:fs'
import { fileURLToPath } from 'node:url'
import { afterEach, beforeAll, beforeEach, describe, expect, it } from 'vitest'
import { openBytes } from '../../helpers/open-log.js'
import { assertBuildIsFresh } from '../../helpers/project.js'
import { spawnSync } from '../../helpers/sync-process.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

const program = fileURLToPath(new URL('exit.mjs', import.meta.url))
const BATCH = 3

let directory: string
beforeEach(() => {
  directory = tempDirectory('ending')
})
afterEach(() => rmSync(directory, { recursive: true }))

/** Runs the writer until it exits. Returns its last acknowledged index and the state of the log. */
async function runUntilExit(way: 'exit' | 'throw' | 'itself', after: number) {
  const args = [program, directory, way, `${after}`]
  const { status, stdout } = spawnSync(process.execPath, args, { encoding: 'utf8', timeout: 30_000 })
  const acknowledged = Math.max(0, ...stdout.trim().split('\n').map(Number))
  await using wal = await openBytes(directory)
  const data = (await wal.getRange(1, wal.lastIndex)).map(entry => String(entry.data))
  expect(data).toEqual(data.map((_, i) => `entry ${i + 1}`))
  return { status, acknowledged, lastIndex: wal.lastIndex, clean: wal.recoveryReport.clean }
}

describe('a process that exits without closing its log', () => {
  beforeAll(assertBuildIsFresh)

  it.each([
    ['exit', 1],
    ['exit', 40],
    ['throw', 1],
    ['throw', 40],
  ] as const)('keeps acknowledged entries and atomic batches on %s after entry %i', async (way, after) => {
    const { status, acknowledged, lastIndex } = await runUntilExit(way, after)
    expect(status).toBe(way === 'exit' ? 3 : 1)
    expect(acknowledged).toBeGreaterThanOrEqual(after)
    expect(lastIndex).toBeGreaterThanOrEqual(acknowledged)
    expect(lastIndex % BATCH).toBe(0)
  })

  it('stays alive for pending commits and exits once the log is idle', async () => {
    const { status, acknowledged, lastIndex } = await runUntilExit('itself', Number.POSITIVE_INFINITY)
    expect({ status, acknowledged, lastIndex }).toEqual({ status: 0, acknowledged: 600, lastIndex: 600 })
  })
})
