// Usage: npm run soak -- repair [--minutes 10] [--seed N] [--count N]
import { mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { parseArgs } from 'node:util'
import { remove } from './application.js'
import { runSeed } from './trial.js'

const { values } = parseArgs({
  options: {
    minutes: { type: 'string', default: '10' },
    seed: { type: 'string', default: String(Date.now() % 1_000_000) },
    count: { type: 'string', default: 'Infinity' },
  },
})
const [minutes, firstSeed, count] = [Number(values.minutes), Number(values.seed), Number(values.count)]
if (!(minutes > 0 && count > 0 && Number.isSafeInteger(firstSeed))) throw new Error('The options must be numbers.')

const deadline = Date.now() + minutes * 60_000
const root = mkdtempSync(join(tmpdir(), 'walrus-repair-'))
const outcomes: Record<string, number> = {}
const note = (outcome: string) => {
  outcomes[outcome] = (outcomes[outcome] ?? 0) + 1
}

let seed = firstSeed
let alarms = 0
try {
  for (; seed < firstSeed + count && Date.now() < deadline; seed++) {
    const found = await runSeed(join(root, String(seed)), seed, note)
    for (const alarm of found) console.error(alarm)
    alarms += found.length
  }
} finally {
  remove(root)
}
console.log(outcomes)
console.log(`Seeds ${firstSeed} to ${seed - 1}: ${alarms} alarms. To repeat one, pass --seed N --count 1.`)
process.exitCode = alarms > 0 ? 1 : 0
