import { type SpawnSyncOptions, type SpawnSyncReturns, spawnSync } from 'node:child_process'
import { setImmediate } from '../util/timers.js'

/**
 * flock(2), which Node.js has no call for. The lock belongs to the open file and not to the process, so a child that inherits the descriptor can
 * take it and be gone. Starting one blocks for some milliseconds, so requests that meet share a child.
 */

/** Why there is no answer, as the end of a sentence. */
export class FlockError extends Error {}

interface Request {
  fd: number
  resolve: (isHeld: boolean) => void
  reject: (error: unknown) => void
}

/** What the children below answer, for each file. */
const HELD = 0
const REFUSED = 1

/**
 * Locks the descriptors from 3 on, as many as its argument says, and prints an answer for each. 6 is LOCK_EX | LOCK_NB; 11 is EAGAIN.
 */
const PERL_FLOCK = `for my $n (3 .. 2 + $ARGV[0]) {
  open(my $f, '+<&=', $n) or do { print 2; next };
  print(flock($f, 6) ? ${HELD} : $! == 11 ? ${REFUSED} : 2);
}`

/** Descriptors that one child inherits, at most. */
const MOST_AT_ONCE = 64
/** What a child that neither takes nor refuses the lock gets before it counts as broken: a request that does not wait. */
const CHILD_TIMEOUT_MS = 10_000
/** Too many descriptors, or processes, or too little memory, to start a process. */
const SHORTAGES: ReadonlySet<string> = new Set(['EMFILE', 'ENFILE', 'EAGAIN', 'ENOMEM'])
/** Deno gives neither an error nor an exit code where it may not start a program. */
const NOT_STARTED = 'no exit code, so it was not started (Deno: --allow-run=flock and --allow-env let it)'

let waiting: Request[] = []

/**
 * Asks for the lock of an open file; false where somebody else has it. Rejects with a FlockError, or with the system's error where it is short of
 * descriptors, processes or memory.
 */
export function flock(fd: number): Promise<boolean> {
  return new Promise((resolve, reject) => {
    // Logs that are opened side by side come to this point within a turn of the event loop.
    if (waiting.push({ fd, resolve, reject }) === 1) setImmediate(answerAll)
  })
}

function answerAll(): void {
  const requests = waiting
  waiting = []
  while (requests.length > 0) answer(requests.splice(0, MOST_AT_ONCE))
}

/** Whatever gets no answer together with others is asked for alone, and told why if it gets none again. */
function answer(requests: readonly Request[]): void {
  const answers = requests.length > 1 ? askPerl(requests.map(({ fd }) => fd)) : []
  for (const [at, { fd, resolve, reject }] of requests.entries()) {
    try {
      resolve(answers[at] ?? askAlone(fd))
    } catch (error) {
      reject(error)
    }
  }
}

/** Perl, because one process of it takes any number of locks; the command `flock` takes one, and is smaller. */
function askPerl(fds: readonly number[]): (boolean | undefined)[] {
  const { error, stdout } = start('perl', ['-e', PERL_FLOCK, String(fds.length)], fds)
  return error === undefined ? [...String(stdout ?? '')].map(digit => isHeld(Number(digit))) : []
}

/** Asks the first command there is; only one that does not exist makes way for the next. */
function askAlone(fd: number): boolean {
  const child = start('flock', ['-xn', '3'], [fd])
  if (isMissing(child)) return askPerlAlone(fd)
  refuseNotRun('flock', child)
  return heldOr(child.status ?? undefined, `flock ended with ${child.status ?? child.signal ?? NOT_STARTED}`)
}

function askPerlAlone(fd: number): boolean {
  const child = start('perl', ['-e', PERL_FLOCK, '1'], [fd])
  if (isMissing(child))
    throw new FlockError('neither flock (util-linux, busybox) nor perl is in the PATH', { cause: child.error })
  refuseNotRun('perl', child)
  const answer = String(child.stdout ?? '')
  return heldOr(
    answer === '' ? undefined : Number(answer),
    `perl ended with ${child.status ?? child.signal ?? NOT_STARTED}`,
  )
}

function heldOr(answer: number | undefined, reason: string): boolean {
  const held = isHeld(answer)
  if (held === undefined) throw new FlockError(reason)
  return held
}

function isHeld(answer: number | undefined): boolean | undefined {
  return answer === HELD ? true : answer === REFUSED ? false : undefined
}

/** The descriptors become the child's numbers 3 and up. */
function start(command: string, args: readonly string[], fds: readonly number[]): SpawnSyncReturns<Buffer> {
  // Whoever speaks no language loads none: a quarter of the child's time.
  const env = { ...process.env, LC_ALL: 'C' }
  const options: SpawnSyncOptions = { env, stdio: ['ignore', 'pipe', 'ignore', ...fds], timeout: CHILD_TIMEOUT_MS }
  return spawnSync(command, args, options) as SpawnSyncReturns<Buffer>
}

function isMissing({ error }: SpawnSyncReturns<Buffer>): boolean {
  return (error as NodeJS.ErrnoException | undefined)?.code === 'ENOENT'
}

function refuseNotRun(command: string, { error }: SpawnSyncReturns<Buffer>): void {
  if (error === undefined) return
  const { code } = error as NodeJS.ErrnoException
  // A shortage of this moment says nothing of the command.
  if (code !== undefined && SHORTAGES.has(code)) throw error
  throw new FlockError(`${command} cannot be run`, { cause: error })
}
