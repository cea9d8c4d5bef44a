import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, readdirSync, readFileSync, rmSync, truncateSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { verifyWal } from '../../../src/extensions/admin/index.js'
import { followWal, openWal, text, WalError } from '../../../src/index.js'
import type { LogState } from '../../helpers/model/oracle.js'
import { readState } from '../../helpers/model/read-state.js'
import { execFileSync } from '../../helpers/sync-process.js'
import { highestFirstIndex, replayLedger, serialize } from './ledger.js'
import { mountSmallDisk } from './mounts.js'
import type { ProcessFaults, Program } from './program.js'
import { EMPTY_LOG, HANG_MS } from './runner.js'

/** The input of child.ts. */
export interface Job {
  directory: string
  scratch: string
  ledger: string
  program: Program
  state: LogState
  hasResourceLimits: boolean
}

const CHILD = fileURLToPath(new URL('child.js', import.meta.url))

/**
 * Runs each program in a child process that is suspended, limited or killed, and checks the recovered log against the
 * child's ledger. With `diskBytes`, the log is on a tmpfs of that size, which requires root.
 */
export async function runWithKills(root: string, programs: readonly Program[], diskBytes?: number): Promise<void> {
  const disk = diskBytes === undefined ? undefined : mountSmallDisk(join(root, 'disk'), diskBytes)
  const directory = join(disk?.path ?? root, 'log')
  const ledger = join(root, 'ledger')
  let state = EMPTY_LOG
  try {
    for (const program of programs) {
      const { faults, options } = program
      const hasResourceLimits = (diskBytes ?? faults.maxDescriptors ?? faults.maxFileBytes) !== undefined
      corruptCaches(directory, faults.cacheCorruption)
      writeFileSync(ledger, '')
      const exited = new AbortController()
      const job = { directory, scratch: root, ledger, program, state, hasResourceLimits }
      const results = await Promise.allSettled([
        runChild(job).finally(() => exited.abort()),
        follow(job, exited.signal),
      ])
      for (const result of results) if (result.status === 'rejected') throw result.reason

      const { findings } = existsSync(join(directory, 'manifest')) ? await verifyWal(directory) : { findings: [] }
      assert.deepEqual(
        findings.filter(({ kind }) => kind !== 'torn' && kind !== 'index'),
        [],
      )
      const open = () => openWal(directory, { format: options.format!, encoding: text() })
      await using wal = await open().catch(error => {
        if (disk === undefined || error.code !== 'WAL_NO_SPACE') throw error
        disk.grow()
        return open()
      })
      const oracle = replayLedger(ledger, state, options.retention !== undefined)
      oracle.recover(await readState(wal))
      state = oracle.current
    }
  } finally {
    disk?.unmount()
  }
}

async function runChild(job: Job): Promise<void> {
  const { maxDescriptors, maxFileBytes, suspend, killAfterMs } = job.program.faults
  const path = join(job.scratch, 'job')
  writeFileSync(path, serialize(job))
  const child = spawn(process.execPath, [CHILD, path], { timeout: 5 * HANG_MS })
  let output = ''
  child.stderr.setEncoding('utf8').on('data', chunk => (output += chunk))
  const closed = once(child, 'close')
  await Promise.race([closed, once(child.stdout, 'data')])
  if (maxDescriptors) execFileSync('prlimit', [`--pid=${child.pid}`, `--nofile=${maxDescriptors}`])
  if (maxFileBytes) execFileSync('prlimit', [`--pid=${child.pid}`, `--fsize=${maxFileBytes}`])
  child.stdin.end()
  const signalAfter = (ms: number, signal: NodeJS.Signals) =>
    Promise.race([closed, sleep(ms)]).then(() => child.kill(signal))
  if (suspend) {
    await signalAfter(100, 'SIGSTOP')
    await signalAfter(100, 'SIGCONT')
  }
  if (killAfterMs !== undefined) await signalAfter(killAfterMs, 'SIGKILL')
  const [code, signal] = await closed
  assert(code === 0 || signal === 'SIGKILL', `program ${job.program.id} exited with ${code ?? signal}:\n${output}`)
}

/** A follower must see every entry that is not erased, in order, and no corruption, whatever happens to the writer. */
async function follow({ directory, ledger, program, state }: Job, signal: AbortSignal): Promise<void> {
  try {
    await using follower = await followWal(directory, { encoding: text(), waitForLog: true, signal })
    let next: number | undefined
    for await (const { index, data } of follower.tail({ signal })) {
      // The child records each call before it makes it. Retention leaves no record.
      next ??= program.options.retention ? index : Math.min(index, highestFirstIndex(ledger, state))
      assert(index >= next, 'a follower repeated an entry')
      for (let skipped = next; skipped < index; skipped++) {
        const isErased = await follower.get(skipped).then(
          () => false,
          error => error.code === 'WAL_ERASED' || Promise.reject(error),
        )
        // After a tail truncation, other entries can have both indexes.
        if (!isErased && (await follower.get(index)).data !== data) return
        assert(isErased, `a follower skipped entry ${skipped}`)
      }
      next = index + 1
    }
  } catch (error) {
    if (error !== signal.reason && (!(error instanceof WalError) || error.code === 'WAL_CORRUPT')) throw error
  }
}

/** Cache files can be rebuilt, so corrupting them must not change any result. */
function corruptCaches(directory: string, corruption: ProcessFaults['cacheCorruption']): void {
  if (corruption === 'none' || !existsSync(directory)) return
  const paths = readdirSync(directory)
    .filter(name => /\.(idx|keys|filter)$/.test(name))
    .map(name => join(directory, name))
  const contents = paths.map(path => readFileSync(path))
  for (const [i, path] of paths.entries()) {
    const bytes = contents[i]!
    if (corruption === 'remove') rmSync(path)
    else if (corruption === 'truncate') truncateSync(path, bytes.length >> 1)
    else if (corruption === 'zero') writeFileSync(path, bytes.fill(0))
    else if (corruption === 'swap') writeFileSync(path, contents[(i + 1) % contents.length]!)
    else
      writeFileSync(
        path,
        bytes.map((byte, at) => (at === (i * 37) % bytes.length ? byte ^ 16 : byte)),
      )
  }
}
