import { spawn } from 'node:child_process'
import { rmSync } from 'node:fs'
import { withoutChanceWarnings } from './printed.js'
import { tempDirectory } from './temp-directory.js'

export interface Outcome {
  /** Exit code, or the signal that ended the process. */
  ended: number | NodeJS.Signals | null
  /** Interleaved stdout and stderr, without the warnings that depend on chance. */
  output: string
}

/** Runs a Node.js program, and kills it after the timeout. */
export function runNode(
  args: readonly string[],
  options: { cwd: string; timeoutMs: number; env?: NodeJS.ProcessEnv },
): Promise<Outcome> {
  const { cwd, timeoutMs, env } = options
  const child = spawn(process.execPath, args, {
    cwd,
    env,
    timeout: timeoutMs,
    killSignal: 'SIGKILL',
    stdio: ['ignore', 'pipe', 'pipe'],
  })
  let output = ''
  for (const stream of [child.stdout, child.stderr]) {
    stream.setEncoding('utf8').on('data', (text: string) => {
      output += text
    })
  }
  return new Promise((resolve, reject) => {
    child.once('error', reject)
    child.once('close', (code, signal) => resolve({ ended: code ?? signal, output: withoutChanceWarnings(output) }))
  })
}

/** Like `runNode`, in a temporary working directory. */
export async function runNodeInTempDir(args: readonly string[], timeoutMs: number): Promise<Outcome> {
  const cwd = tempDirectory('run')
  try {
    return await runNode(args, { cwd, timeoutMs })
  } finally {
    rmSync(cwd, { recursive: true })
  }
}
