// Repeatedly kills a process that writes and consumes a log. Every handler must receive every entry in order at least
// once, and the SQLite view exactly once. Options: --seconds 300 --seed 1.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { setTimeout } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { parseArgs } from 'node:util'
import { checkJournal } from './journal.js'
import { View } from './view.js'

const { values } = parseArgs({
  options: {
    seconds: { type: 'string', default: '300' },
    seed: { type: 'string', default: String(Date.now() % 1_000_000) },
  },
})
const seconds = Number(values.seconds)
const seed = Number(values.seed)
if (!(seconds > 0)) throw new TypeError('--seconds must be a positive number')
if (!Number.isSafeInteger(seed)) throw new TypeError('--seed must be an integer')

const directory = mkdtempSync(join(tmpdir(), 'walrus-soak-'))
const program = fileURLToPath(new URL('service.js', import.meta.url))
const number = (value: number) => value.toLocaleString('en-US')

function start(round: number, mode: string) {
  return spawn(process.execPath, [program, directory, `${seed + round}`, mode], {
    stdio: ['ignore', 'pipe', 'inherit'],
  })
}

/** Kills the service after a random delay, sometimes during startup. */
async function runAndKill(round: number): Promise<void> {
  const service = start(round, 'write')
  const ended = once(service, 'exit')
  if (Math.random() < 0.9) await Promise.race([once(service.stdout, 'data'), ended])
  await setTimeout(Math.random() * 800)
  service.kill('SIGKILL')
  const [code, signal] = await ended
  if (signal !== 'SIGKILL') throw new Error(`the service exited unexpectedly with code ${code}`)
}

/** Lets the consumers catch up and returns the log's last index. */
async function finish(round: number): Promise<number> {
  const service = start(round, 'finish')
  const ended = once(service, 'exit')
  let last = 0
  createInterface(service.stdout).on('line', line => {
    if (line.startsWith('last ')) last = Number(line.slice(5))
  })
  const [code] = await ended
  if (code !== 0) throw new Error(`the final run exited with code ${code}`)
  return last
}

function journals() {
  const of = (name: string, matches: (index: number) => boolean = () => true) =>
    checkJournal(join(directory, `${name}.journal`), matches)
  return {
    plain: of('plain'),
    flaky: of('flaky'),
    thirds: of('thirds', index => index % 3 === 0),
    pulled: of('pulled'),
  }
}

function checkView(): { count: number; last: number } {
  const view = new View(join(directory, 'view.db'))
  const summary = view.summary()
  view.close()
  if (summary.count !== summary.last) throw new Error(`the view has ${summary.count} entries up to ${summary.last}`)
  return summary
}

/** Returns a summary line. */
async function soak(): Promise<string> {
  const end = performance.now() + seconds * 1000
  let kills = 0
  for (let round = 1; performance.now() < end; round++) {
    await runAndKill(round)
    kills++
    journals()
    if (round % 5 === 0) checkView()
    if (round % 50 === 0) console.log(`${kills} kills`)
  }
  const last = await finish(kills + 1)
  const seen = journals()
  const expected = { plain: last, flaky: last, thirds: last - (last % 3), pulled: last }
  for (const name of ['plain', 'flaky', 'thirds', 'pulled'] as const) {
    if (seen[name].last !== expected[name])
      throw new Error(`consumer ${name} reached only entry ${seen[name].last} of ${last}`)
  }
  if (checkView().last !== last) throw new Error(`the view did not reach entry ${last}`)
  const deliveries = Object.values(seen).reduce((sum, { delivered }) => sum + delivered, 0)
  return (
    `consumers (seed ${seed}): ${kills} kills; ${number(last)} entries, delivered ${number(deliveries)} times to four handlers, ` +
    `0 skipped, 0 out of order; in the view exactly once`
  )
}

try {
  console.log(await soak())
  rmSync(directory, { recursive: true })
} catch (error) {
  console.error(`Seed ${seed} failed. Its files are in ${directory}.`)
  throw error
}
