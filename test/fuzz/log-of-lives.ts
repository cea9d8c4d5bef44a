import { type ChildProcess, spawn } from 'node:child_process'
import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, truncateSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { followWal } from '../../src/api/follow.js'
import { openWal } from '../../src/api/open.js'
import { text } from '../../src/codec/encodings/encoding.js'
import { WalError } from '../../src/core/errors.js'
import { verifyWal } from '../../src/integrity/verify.js'
import { Random } from '../../src/testing/simulation/random.js'
import type { LogState } from '../crash/oracle.js'
import { Violation } from '../crash/violation.js'
import { oracleOf } from './ledger.js'
import { stateOf } from './life.js'
import { mountTight, type TightDisk } from './mounts.js'
import { type Given, type IndexDamage, isTight, makeProgram, type Program } from './program.js'

const CHILD = fileURLToPath(new URL('child.js', import.meta.url))
/** How long a life may take: one that takes longer hangs. On a machine that is busy with other things it may need more. */
export const patience = { lifeMs: 60_000 }

/** The lives of one log: programs that follow from the seed. */
export function makeLives(seed: number): Program[] {
  const random = new Random(seed)
  const format = random.below(3) === 0 ? 'ndjson' : 'binary'
  const retains = random.below(4) === 0
  const diskBytes = random.below(5) === 0 ? 350_000 + random.below(3_000_000) : undefined
  const given: Given = { format, retains, diskBytes }
  return Array.from({ length: 1 + random.below(4) }, (_, i) => makeProgram(seed * 101 + i, given))
}

/** Lives them in a new directory under `root`; what was promised in each must be found after it. Throws a Violation. */
export async function live(root: string, programs: readonly Program[]): Promise<void> {
  const place = mkdtempSync(join(root, 'fuzz-'))
  const { diskBytes } = programs[0]!.fate
  const disk = diskBytes === undefined ? undefined : mountTight(join(place, 'disk'), diskBytes)
  try {
    let state: LogState = { firstIndex: 1, entries: [] }
    for (const [i, program] of programs.entries()) state = await liveOnce({ place, disk }, program, state, i)
  } finally {
    disk?.unmount()
    rmSync(place, { recursive: true, force: true })
  }
}

interface Where {
  /** For what is written about the log. */
  place: string
  /** What the log has for itself. */
  disk: TightDisk | undefined
}

async function liveOnce({ place, disk }: Where, program: Program, before: LogState, life: number): Promise<LogState> {
  const [directory, programPath, ledger] = [
    join(disk?.path ?? place, 'log'),
    join(place, `program-${life}`),
    join(place, `ledger-${life}`),
  ]
  damageIndexes(directory, program.indexes)
  writeFileSync(programPath, JSON.stringify(program))
  writeFileSync(ledger, '')
  const child = start([directory, programPath, ledger], program)
  const following = followBeside(directory, child)
  const { code, output } = await befall(child, program)
  if (code === 3) throw new Violation(`life ${life}: ${output}`)
  if (code !== 0 && code !== null && !isTight(program))
    throw new Violation(`life ${life}: ended with ${code}: ${output}`)
  await following
  const { findings } = existsSync(join(directory, 'manifest')) ? await verifyWal(directory) : { findings: [] }
  const worst = findings.find(({ kind }) => kind !== 'torn' && kind !== 'index')
  if (worst !== undefined) throw new Violation(`life ${life}: verify finds ${worst.kind}: ${worst.message}`)
  const open = () => openWal(directory, { format: program.options.format!, encoding: text() })
  const wal = await open().catch(error => {
    if (disk === undefined || !(error instanceof WalError) || error.code !== 'WAL_NO_SPACE') throw error
    disk.grow()
    return open()
  })
  const found = await stateOf(wal)
  await wal.close()
  try {
    oracleOf(ledger, before, program.options.retention !== undefined).recover(found)
  } catch (error) {
    throw new Violation(`life ${life}: ${(error as Error).message}\nits ledger ends with\n${endOf(ledger)}`)
  }
  return found
}

/** An index is a cache: whatever becomes of it, the entries are those of the log. */
function damageIndexes(directory: string, damage: IndexDamage): void {
  if (damage === 'none' || !existsSync(directory)) return
  const paths = readdirSync(directory)
    .filter(name => name.endsWith('.idx') || name === 'header-cache')
    .map(name => join(directory, name))
  const contents = paths.map(path => readFileSync(path))
  for (const [i, path] of paths.entries()) {
    const bytes = contents[i]!
    if (damage === 'remove') rmSync(path)
    if (damage === 'cut') truncateSync(path, Math.floor(bytes.length / 2))
    if (damage === 'flip') bytes[(i * 37) % bytes.length]! ^= 16
    if (damage === 'blank') bytes.fill(0)
    if (damage === 'flip' || damage === 'blank') writeFileSync(path, bytes)
    if (damage === 'exchange') writeFileSync(path, contents[(i + 1) % contents.length]!)
  }
}

/** The last lines, without the bulk of the data. */
function endOf(ledger: string): string {
  const lines = readFileSync(ledger, 'utf8').split('\n').slice(-14)
  return lines.map(line => line.replace(/x{5,}/g, 'x').slice(0, 240)).join('\n')
}

function start(args: string[], { fate }: Program): ChildProcess {
  const { descriptors, fileBytes } = fate
  const limits = [
    ...(descriptors === undefined ? [] : [`--nofile=${descriptors}`]),
    ...(fileBytes === undefined ? [] : [`--fsize=${fileBytes}`]),
  ]
  const command = [...(limits.length === 0 ? [] : ['prlimit', ...limits]), process.execPath, CHILD, ...args]
  return spawn(command[0]!, command.slice(1), { stdio: ['ignore', 'ignore', 'pipe'] })
}

/** Lets happen to the process what its program says, and waits for its end. */
async function befall(child: ChildProcess, { fate }: Program): Promise<{ code: number | null; output: string }> {
  let output = ''
  child.stderr!.setEncoding('utf8').on('data', (chunk: string) => (output += chunk))
  const ended = new Promise<number | null>(resolve => child.once('close', code => resolve(code)))
  const until = async (ms: number) => void (await Promise.race([ended, sleep(ms)]))
  if (fate.stops) {
    await until(150)
    child.kill('SIGSTOP')
    await until(100)
    child.kill('SIGCONT')
  }
  if (fate.ending === 'kill') {
    // Node.js itself takes a while to start.
    await until(150 + fate.afterMs)
    child.kill('SIGKILL')
  }
  const timeout = setTimeout(() => child.kill('SIGKILL'), patience.lifeMs)
  const code = await ended
  clearTimeout(timeout)
  if (fate.ending !== 'kill' && code === null && child.signalCode === 'SIGKILL')
    throw new Violation(`a life did not end within ${patience.lifeMs} ms: ${output}`)
  return { code, output }
}

/** A follower in this process sees a run of entries and typed errors, whatever becomes of the writer. */
async function followBeside(directory: string, child: ChildProcess): Promise<void> {
  while (child.exitCode === null && child.signalCode === null && !existsSync(join(directory, 'manifest')))
    await sleep(5)
  try {
    const wal = await followWal(directory, { encoding: text() })
    child.once('close', () => void wal.close())
    if (child.exitCode !== null || child.signalCode !== null) await wal.close()
    let next: number | undefined
    for await (const { index } of wal.tail()) {
      if (next !== undefined && index !== next) throw new Violation(`a follower saw entry ${index} after ${next - 1}`)
      next = index + 1
    }
  } catch (error) {
    if (!(error instanceof WalError) || error.code === 'WAL_CORRUPT')
      throw error instanceof Violation ? error : new Violation(`a follower: ${(error as Error).stack}`)
  }
}
