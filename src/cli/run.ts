import type { WalError } from '../core/errors.js'

/** What a command is given beside its arguments. */
export interface Context {
  /** Aborted by SIGINT and SIGTERM. */
  readonly signal: AbortSignal
  /** Whether standard error is a terminal that a progress bar may be drawn on. */
  readonly isTerminal: boolean
}

/** Ends a command with this exit code, having said all it has to say. */
export class Exit extends Error {
  readonly exitCode: number

  constructor(exitCode: number) {
    super(`exit ${exitCode}`)
    this.exitCode = exitCode
  }
}

/** Ends a command with 1 and one line on standard error. */
export class UsageError extends Error {}

/**
 * Runs a command to its end. Exit codes: 0 done, 1 wrong use or no answer, what the command says otherwise, 130 after SIGINT. A pipe
 * that the reader has closed ends the command quietly, as it ends other tools.
 */
export async function runCommand(command: (context: Context) => Promise<void>): Promise<void> {
  const stop = new AbortController()
  const interrupt = () => stop.abort(new Exit(130))
  for (const name of ['SIGINT', 'SIGTERM'] as const) process.once(name, interrupt)
  process.stdout.on('error', error => {
    if ((error as NodeJS.ErrnoException).code !== 'EPIPE') throw error
    stop.abort(new Exit(0))
  })
  try {
    await command({ signal: stop.signal, isTerminal: process.stderr.isTTY === true })
  } catch (error) {
    // What was interrupted says that it was; why is for us to know.
    process.exitCode = exitCodeOf(stop.signal.aborted ? stop.signal.reason : error)
  } finally {
    for (const name of ['SIGINT', 'SIGTERM'] as const) process.removeListener(name, interrupt)
  }
}

function exitCodeOf(error: unknown): number {
  if (error instanceof Exit) return error.exitCode
  process.stderr.write(`walrus: ${lineOf(error)}\n`)
  return 1
}

/** A port in use, a directory that is not there: the message names the call and what it was about. */
function isFromSystem(error: unknown): error is Error {
  return error instanceof Error && typeof (error as NodeJS.ErrnoException).syscall === 'string'
}

/** One line; what neither we nor the system refused keeps its stack, for it is a bug. */
function lineOf(error: unknown): string {
  if (error instanceof Error && error.name === 'WalError') return `${(error as WalError).code}: ${error.message}`
  if (error instanceof UsageError || isFromSystem(error)) return error.message
  return error instanceof Error ? (error.stack ?? error.message) : String(error)
}
