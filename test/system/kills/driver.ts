import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { createInterface } from 'node:readline'
import { setTimeout } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'

export interface Context {
  /** An empty directory, which is kept after a failure. */
  root: string
  seed: number
  random: () => number
  /** The options that only one workload reads. */
  format: 'binary' | 'ndjson'
  store: string | undefined
  atRequests: boolean
}

/** A program that is killed again and again, and the checks of what it leaves. Both methods throw on a violation. */
export interface Workload {
  round(round: number): Promise<void>
  /** Runs the final checks and returns a summary. */
  finish(rounds: number): Promise<string>
}

/** Starts a program and collects the lines that it prints. */
export function start(program: URL, args: readonly (string | number)[]) {
  const child = spawn(process.execPath, [fileURLToPath(program), ...args.map(String)], {
    stdio: ['ignore', 'pipe', 'inherit'],
  })
  const lines: string[] = []
  const output = createInterface(child.stdout).on('line', line => lines.push(line))
  const closed = once(child, 'close')
  const ended = async (expected: 0 | 'SIGKILL') => {
    const [code, signal] = await closed
    if ((signal ?? code) !== expected) throw new Error(`${program} ended with ${signal ?? code}`)
    return lines
  }
  return {
    /** Resolves with all lines once the program has ended as expected. */
    ended,
    /** Resolves once the program has printed `line` (by default any line) or has ended. */
    printed: (line?: string) =>
      Promise.race([
        new Promise<void>(resolve => output.on('line', seen => (line === undefined || seen === line) && resolve())),
        closed,
      ]),
    async killAfter(delayMs: number): Promise<string[]> {
      await setTimeout(delayMs)
      child.kill('SIGKILL')
      return ended('SIGKILL')
    },
  }
}
