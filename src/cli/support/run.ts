import { escapeControls } from '../../util/printable.js'

export interface Context {
  /** Aborted by SIGINT and SIGTERM. */
  readonly signal: AbortSignal
  /** True if standard error is a terminal and --no-progress is not set. */
  readonly showsProgress: boolean
}

/** Ends a command with an exit code and no further output. */
export class Exit extends Error {
  readonly exitCode: number

  constructor(exitCode: number) {
    super(`exit ${exitCode}`)
    this.exitCode = exitCode
  }
}

/** An expected failure: exit code 1 and one line on standard error. */
export class UsageError extends Error {}

export function isUrl(argument: string): boolean {
  return /^[a-z][a-z\d+.-]+:\/\//i.test(argument)
}

export function isNatsUrl(argument: string): boolean {
  return /^(nats|tls):\/\//i.test(argument)
}

/** Runs a command and sets the exit code. A signal gives 130. EPIPE, as in `walrus-wal cat | head`, gives 0. */
export async function runCommand(command: (signal: AbortSignal) => Promise<void>): Promise<void> {
  const stop = new AbortController()
  const interrupt = () => stop.abort(new Exit(130))
  for (const name of ['SIGINT', 'SIGTERM'] as const) process.once(name, interrupt)
  process.stdout.on('error', error => {
    // The last write can fail after the command has returned, so report the error here.
    const isClosedPipe = (error as NodeJS.ErrnoException).code === 'EPIPE'
    if (!isClosedPipe && !stop.signal.aborted) process.exitCode = reportError(error)
    stop.abort(new Exit(isClosedPipe ? 0 : 1))
  })
  try {
    await command(stop.signal)
  } catch (error) {
    // Node.js wraps the abort reason in an AbortError. A command that runs until a signal can still have a result.
    process.exitCode = reportError(stop.signal.aborted && !(error instanceof Exit) ? stop.signal.reason : error)
  } finally {
    for (const name of ['SIGINT', 'SIGTERM'] as const) process.removeListener(name, interrupt)
  }
}

function reportError(error: unknown): number {
  if (error instanceof Exit) return error.exitCode
  process.stderr.write(`walrus-wal: ${formatError(error)}\n`)
  return 1
}

/** Expected errors take one line. Anything else is a bug and keeps its stack trace. */
function formatError(error: unknown): string {
  if (!(error instanceof Error)) return String(error)
  const { name, message, code } = error as NodeJS.ErrnoException
  if (name === 'WalError') return escapeControls(`${code}: ${message}`)
  if (error instanceof UsageError || name === 'FilterError' || code !== undefined) return escapeControls(message)
  return (error.stack ?? message).split('\n').map(escapeControls).join('\n')
}
