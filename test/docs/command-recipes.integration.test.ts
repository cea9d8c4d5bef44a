// Runs the recipes for commands in child processes, with a driver in place of each "Usage" part.
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { runNode } from '../helpers/process.js'
import { programDirectory } from '../helpers/program.js'
import { recipeCode, writeProgram } from '../helpers/samples/programs.js'

/** Returns a function that runs the recipe and a driver, always in the same directory, and parses what it prints. */
function recipe(name: string, edit = (code: string) => code) {
  const code = edit(recipeCode(name))
  const cwd = programDirectory()

  return async (driver: string) => {
    const killed = `
      import { writeSync } from 'node:fs'
      const result = await (async () => { ${driver} })()
      writeSync(1, JSON.stringify(result ?? null))
      process.kill(process.pid, 'SIGKILL')`
    const script = join(writeProgram(code + killed), 'main.mjs')
    const { ended, output } = await runNode([script], { cwd, timeoutMs: 100_000 })
    expect(ended, output).toBe('SIGKILL')
    // Recovery warns on stderr.
    return JSON.parse(output.slice(output.lastIndexOf('\n') + 1))
  }
}

it('runs a request with an Idempotency-Key once, for concurrent copies and after a crash', async () => {
  const run = recipe('idempotency-keys')
  const paid = { status: 200, body: 'The balance is 300' }
  expect(
    await run(`
      await wal.append({ type: 'Booked', cents: 800 }, { key: 'a' })
      const copies = await Promise.all([1, 2, 3].map(() => withdraw('a', 'first', 500)))
      const refused = await withdraw('a', 'second', 400)
      await wal.append({ type: 'Booked', cents: 1000 }, { key: 'a' })
      return [...copies, refused.status]`),
  ).toEqual([paid, paid, paid, 402])

  expect(
    await run(`
      const others = [['a', 'second', 400], ['a', 'first', 1], ['b', 'first', 500], ['a', '', 1], ['a', 'third', -1]]
      const statuses = await Promise.all(others.map(async request => (await withdraw(...request)).status))
      return [await withdraw('a', 'first', 500), statuses, (await balances.load('a')).state]`),
  ).toEqual([paid, [402, 422, 402, 400, 400], 1300])
})

it('releases each unconfirmed reservation once, across crashes', async () => {
  // Each run sets the clock, so no test waits for a deadline or races against one.
  const run = recipe('timeouts', code => {
    const clock = `
      import { existsSync } from 'node:fs'
      const realNow = Date.now
      let skippedMs = existsSync('later') ? 11 * 60_000 : 0
      Date.now = () => realNow() + skippedMs\n`
    return clock + code
  })
  const history = `(await wal.replay().toArray()).map(({ key, data }) => key + ' ' + data.type)`

  const reserved = ['seat-1 Reserved', 'seat-2 Reserved', 'seat-2 Confirmed']
  expect(
    await run(`
      await reserve('seat-1', 'ada')
      await reserve('seat-2', 'bob')
      await confirm('seat-2', 'bob')
      await sleep(200) // Longer than the checkpoint interval.
      await timeouts.close()
      skippedMs = 11 * 60_000
      const late = await confirm('seat-1', 'ada').catch(error => error.message)
      await (await import('node:fs/promises')).writeFile('later', '')
      return [late, ${history}]`),
  ).toEqual(['The reservation has expired', reserved])

  const reservedAgain = [...reserved, 'seat-1 Released', 'seat-1 Reserved']
  expect(
    await run(`
      await wal.waitForCommit(4)
      await reserve('seat-1', 'cyd')
      return ${history}`),
  ).toEqual(reservedAgain)

  // A crash before the checkpoint repeats the first release.
  expect(
    await run(`
      await release('seat-1', (await wal.get(1)).data.expiresAt)
      await sleep(200)
      return ${history}`),
  ).toEqual(reservedAgain)
})

it('keeps the states of two releases equal while they share a log', async () => {
  const run = recipe('upcasting')
  const states = await run(`
    const { shareWal } = await import('walrus-wal/shared')
    async function start(encoding, toCents, toEvent) {
      const wal = await shareWal('log', { encoding })
      const deposit = cents => wal.append(toEvent(cents), { key: 'a' })
      const read = async () => (await wal.replay({ key: 'a' }).toArray()).reduce((sum, { data }) => sum + toCents(data), 0)
      return { wal, deposit, read }
    }
    async function overlap(older, newer) {
      await Promise.all([older.deposit(110), newer.deposit(29)])
      const states = [await older.read(), await newer.read()]
      await older.wal.close()
      return states
    }
    const before = await start(json(), event => Math.round(event.euros * 100), cents => ({ type: 'Deposited', euros: cents / 100 }))
    const first = await start(json({ upcast }), event => event.cents, depositedInFirstRelease)
    const duringFirstDeploy = await overlap(before, first)
    const second = await start(json({ upcast }), event => event.cents, depositedInSecondRelease)
    return [duringFirstDeploy, await overlap(first, second)]`)
  expect(states).toEqual([
    [139, 139],
    [278, 278],
  ])
})
