// Disk-loss drill: kills a shipping writer, deletes its log, restores it and continues. Everything reported as shipped
// must be restored, including consumer checkpoints.
//
//   npm run drill -- --rounds 100 --seed 1
//   --at-requests 150                         kill before and after each of the first 150 store writes instead
//   --store http://host:port/bucket/prefix    use S3, with credentials from DRILL_ACCESS and DRILL_SECRET
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { setTimeout } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { parseArgs } from 'node:util'
import { openWal, text, WalError } from 'walrus-wal'
import { restoreWal, shipWal, verifyArchive } from 'walrus-wal/ship'
import { type Report, writingRun } from './entry.js'
import { drillStore } from './store.js'

const { values } = parseArgs({
  options: {
    rounds: { type: 'string', default: '100' },
    seed: { type: 'string', default: String(Date.now() % 1_000_000) },
    store: { type: 'string' },
    'at-requests': { type: 'string', default: '0' },
  },
})
const seed = Number(values.seed)
const requests = Number(values['at-requests'])
const rounds = requests > 0 ? requests * 2 : Number(values.rounds)
if (!Number.isSafeInteger(rounds) || rounds < 1) throw new TypeError('--rounds must be a positive integer')
const root = mkdtempSync(join(tmpdir(), 'walrus-drill-'))
const location = values.store ?? join(root, 'archive')
const store = drillStore(location)
const counts = { kills: 0, restores: 0, shipped: 0, compared: 0, empty: 0 }

let state = seed + 1
function random(below: number): number {
  state = (Math.imul(state, 1_103_515_245) + 12_345) & 0x7fffffff
  return state % below
}

async function writeAndKill(directory: string, round: number): Promise<Report | undefined> {
  const request = requests > 0 ? Math.ceil(round / 2) : 0
  const moment = round % 2 === 0 ? 'before' : 'after'
  const program = fileURLToPath(new URL('writer.js', import.meta.url))
  const args = [program, directory, location, String(round), String(request), moment]
  const writer = spawn(process.execPath, args, { stdio: ['ignore', 'pipe', 'inherit'] })
  const ended = once(writer, 'exit')
  let last: Report | undefined
  const lines = createInterface(writer.stdout)
  const first = new Promise<void>(resolve => {
    lines.on('line', line => {
      last = JSON.parse(line) as Report
      resolve()
    })
  })
  if (request === 0) {
    await Promise.race([first, ended])
    await setTimeout(random(400))
    writer.kill('SIGKILL')
  }
  const [code, signal] = await ended
  if (signal !== 'SIGKILL') throw new Error(`the writer exited with code ${code}, in round ${round}`)
  counts.kills++
  return last
}

const runByIndex = new Map<number, number>()
let reported: Report | undefined

function recordReport(next: Report | undefined): void {
  if (next === undefined) return
  reported = next
  counts.shipped++
  for (const index of runByIndex.keys()) if (index > next.lastIndex) runByIndex.delete(index)
}

async function restoreAndCompare(round: number): Promise<string | undefined> {
  const directory = join(root, `log-${round}`)
  try {
    await restoreWal(store, directory)
  } catch (error) {
    const isEmpty = error instanceof WalError && error.code === 'WAL_NOT_FOUND' && reported === undefined
    if (!isEmpty) throw error
    counts.empty++
    return undefined
  }
  counts.restores++
  const wal = await openWal(directory, { encoding: text() })
  await compare(wal, round)
  await wal.close()
  return directory
}

async function compare(wal: Awaited<ReturnType<typeof openWal<string, string>>>, round: number): Promise<void> {
  const shippedIndex = reported?.lastIndex ?? 0
  if (wal.lastIndex < shippedIndex)
    throw new Error(`round ${round}: the log ends with ${wal.lastIndex}, and ${shippedIndex} was reported as shipped`)
  let index = wal.firstIndex
  for await (const entry of wal.replay()) {
    const run = writingRun(entry.data, entry.index)
    const before = runByIndex.get(entry.index)
    if (entry.index !== index++ || run === undefined || run > round)
      throw new Error(`round ${round}: entry ${entry.index} is wrong`)
    if (before !== undefined && run < before)
      throw new Error(`round ${round}: entry ${entry.index} is of run ${run}, not ${before}`)
    runByIndex.set(entry.index, run)
    counts.compared++
  }
  for (const consumer of wal.consumers()) {
    const { checkpointIndex } = consumer
    if (reported !== undefined && checkpointIndex < reported.consumer)
      throw new Error(`round ${round}: the consumer is at ${checkpointIndex}, and was at ${reported.consumer}`)
  }
}

/** Created up front, so that the conditional-write probe does not use up the kill points. */
async function createArchive(directory: string): Promise<void> {
  const wal = await openWal(directory, { encoding: text() })
  await (await shipWal(wal, store)).close()
  await wal.close()
}

try {
  let directory: string = join(root, 'log-0')
  if (requests > 0) await createArchive(directory)
  for (let round = 1; round <= rounds; round++) {
    recordReport(await writeAndKill(directory, round))
    const restored = await restoreAndCompare(round)
    if (restored !== undefined) rmSync(directory, { recursive: true, force: true })
    directory = restored ?? directory
  }
  const { ok, objects, findings } = await verifyArchive(store, { full: true })
  if (!ok) throw new Error(`the archive is corrupt: ${findings[0]?.message}`)
  console.log(
    `${counts.kills} kills, ${counts.restores} verified restores, ${counts.compared} entries compared, ${objects} objects; seed ${seed}`,
  )
} finally {
  rmSync(root, { recursive: true, force: true })
}
