// `npm run kill9 -- --rounds 500 --seed 1` repeatedly kills a writer with SIGKILL and restarts it in the same
// directory. The log must contain every acknowledged entry and none that was not appended.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { setTimeout } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { parseArgs } from 'node:util'
import { readLedger } from './ledger.js'
import { randomFrom } from './random.js'
import { verifyLog } from './verify.js'

const { values } = parseArgs({
  options: {
    rounds: { type: 'string', default: '50' },
    seed: { type: 'string', default: String(Date.now() % 1_000_000) },
    format: { type: 'string', default: 'binary' },
    keep: { type: 'boolean', default: false },
  },
})
const roundsWanted = Number(values.rounds)
const seed = Number(values.seed)
if (!Number.isSafeInteger(roundsWanted) || roundsWanted < 1) throw new TypeError('--rounds must be a positive integer')
const { format } = values as { format: 'binary' | 'ndjson' }
if (format !== 'binary' && format !== 'ndjson') throw new TypeError('--format takes binary or ndjson')
if (!Number.isSafeInteger(seed)) throw new TypeError('--seed takes an integer')

const random = randomFrom(seed, 0)
const root = mkdtempSync(join(tmpdir(), 'walrus-kill9-'))
const directory = join(root, 'log')
const ledger = join(root, 'ledger')
const counts = { writing: 0, opening: 0, idle: 0, recoveries: 0, compared: 0 }

/** The last stage that the writer reported. */
type Stage = 'starting' | 'opening' | 'open' | 'acknowledged' | 'done'

/** Kills a writer `delayMs` after it reports `stage`, and returns the stage that it had reached. */
async function writeAndKill(round: number, stage: Stage, delayMs: number): Promise<Stage> {
  const program = fileURLToPath(new URL('writer.js', import.meta.url))
  const writer = spawn(process.execPath, [program, directory, ledger, format, `${seed}`, `${round}`], {
    stdio: ['ignore', 'pipe', 'inherit'],
  })
  let reached: Stage = 'starting'
  const ended = once(writer, 'exit')
  const lines = createInterface(writer.stdout)
  const arrived = new Promise<void>(resolve => {
    lines.on('line', line => {
      reached = line as Stage
      if (reached === stage) resolve()
    })
  })
  await Promise.race([arrived, ended])
  await setTimeout(delayMs)
  writer.kill('SIGKILL')
  const [code, signal] = await ended
  if (signal !== 'SIGKILL') throw new Error(`the writer exited unexpectedly with code ${code}`)
  return reached
}

async function oneRound(round: number): Promise<void> {
  const early = random() < 0.25
  // On a slow machine, every random kill could precede the first commit and leave nothing to check.
  const stage = round % 3 === 0 ? 'acknowledged' : early ? 'opening' : 'open'
  const reached = await writeAndKill(round, stage, random() * random() * (early ? 40 : 150))
  counts[reached === 'open' || reached === 'acknowledged' ? 'writing' : reached === 'done' ? 'idle' : 'opening']++
  // Sometimes skip verification, so that the next writer runs recovery and may be killed during it.
  if (random() < 0.25 && round < roundsWanted) return
  const verified = await verifyLog(directory, seed, readLedger(ledger), format)
  counts.compared += verified.entries
  if (verified.recovered) counts.recoveries++
}

function summary(): string {
  let acknowledged = 0
  for (const { opened, acknowledged: last } of readLedger(ledger).values()) acknowledged += Math.max(0, last - opened)
  const { writing, opening, idle, recoveries, compared } = counts
  const kills = `${writing} while writing, ${opening} while opening, ${idle} when idle`
  const number = (value: number) => value.toLocaleString('en-US')
  return (
    `kill -9: ${roundsWanted} rounds (${format}, seed ${seed}): ${kills}; ${recoveries} recoveries checked; ` +
    `${number(acknowledged)} entries acknowledged, 0 lost, 0 phantom; ${number(compared)} comparisons`
  )
}

for (let round = 1; round <= roundsWanted; round++) {
  try {
    await oneRound(round)
    if (round % 50 === 0 && round < roundsWanted) console.log(`round ${round} of ${roundsWanted}`)
  } catch (error) {
    console.error(`Round ${round} of seed ${seed} failed; the log is kept in ${root}.`)
    throw error
  }
}
console.log(summary())
if (values.keep) console.log(`The log is kept in ${root}.`)
else rmSync(root, { recursive: true })
