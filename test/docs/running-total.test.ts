// Runs the first pipeline of the stream processing guide, with bad entries, a backup under traffic and a restore.
import { readdirSync, renameSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { json, openWal } from '../../src/index.js'
import { runNode } from '../helpers/process.js'
import { sample, writeProgram } from './programs.js'

const block = (marker: string) => sample('guides/stream-processing.md', marker)
const [start, view, restore] = ['till/changelog', 'fromEvent(', 'backupWal('].map(block)
const [backUp, shutDown] = block('store.backup(').split('\n\n')

const RECEIPTS = 600
/** Sends the receipts, of which every tenth is malformed. It backs up in the middle, and can restore at the end. */
const PROGRAM = `${start}${view}
  let reachHalfway, finishBackup
  const halfway = new Promise(resolve => (reachHalfway = resolve))
  const backedUp = new Promise(resolve => (finishBackup = resolve))
  async function* traffic() {
    for (let n = 1; n <= ${RECEIPTS}; n++) {
      if (n === ${RECEIPTS / 2}) reachHalfway()
      if (n === ${RECEIPTS}) await backedUp
      if (n % 20 === 0) await new Promise(resolve => setTimeout(resolve, 2))
      yield n % 10 === 0 ? { cents: null } : { cents: 1 }
    }
  }
  const sending = pipeline(traffic(), receipts.writable({ producer: { id: 'traffic' } }))
  await halfway
  ${backUp}
  finishBackup()
  await sending
  await receipts.waitForProcessed('totals', receipts.lastIndex)
  ${shutDown}
  ${restore!.replace('const restored', "if (process.argv[2] !== 'restore') process.exit()\nconst restored")}`

const run = (cwd: string, ...args: string[]) => runNode(['main.mjs', ...args], { cwd, timeoutMs: 100_000 })
async function resultsIn(cwd: string) {
  await using output = await openWal(join(cwd, 'till/output'), { encoding: json() })
  return (await output.replay().toArray()).map(({ data }) => data)
}

it.each(['all logs', 'the changelog and the output'])(
  'has each result once after a restore of %s',
  { timeout: 120_000 },
  async restored => {
    const cwd = writeProgram(PROGRAM)
    expect(await run(cwd, 'restore')).toMatchObject({ ended: 0 })
    const atBackup = (await resultsIn(cwd)).length
    if (restored !== 'all logs') {
      const replaced = readdirSync(cwd).find(name => name.startsWith('till-replaced'))!
      rmSync(join(cwd, 'till/input-totals'), { recursive: true })
      renameSync(join(cwd, replaced, 'input-totals'), join(cwd, 'till/input-totals'))
    }

    const amounts = [
      300,
      null,
      450,
      500,
      ...Array.from({ length: RECEIPTS }, (_, i) => ((i + 1) % 10 === 0 ? null : 1)),
    ]
    let total = 0
    const expected = amounts.map((cents, i) => {
      total += cents ?? 0
      return cents === null ? { rejected: i + 1, reason: 'Error: Invalid amount' } : { total }
    })
    expect(await run(cwd)).toEqual({ ended: 0, output: expect.stringContaining(`total ${total}\n`) })
    expect(await resultsIn(cwd)).toEqual(expected)
    expect(atBackup).toBeLessThan(expected.length)
  },
)

it('stops a bad deploy at the sixth entry in a row, also after a restart', { timeout: 120_000 }, async () => {
  const cwd = writeProgram(start!.replace('!Number.isInteger(data.cents)', 'true'))
  {
    await using receipts = await openWal(join(cwd, 'till/input-totals'), { encoding: json() })
    for (let cents = 0; cents < 8; cents++) await receipts.append({ cents })
  }
  for (let starts = 0; starts < 2; starts++)
    expect(await run(cwd)).toEqual({ ended: 1, output: expect.stringContaining('The step failed at entry 6') })
  expect(await resultsIn(cwd)).toHaveLength(5)
})
