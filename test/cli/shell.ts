import { spawnSync } from 'node:child_process'
import { fromRoot } from '../helpers/project.js'

/** Path of the built CLI. */
export const program = fromRoot('dist/cli/walrus.cjs')

export interface Outcome {
  status: number | null
  out: string
  err: string
}

/** Returns a function that runs the CLI as a child process in `directory`. */
export function walrusIn(directory: string): (args: string[], input?: string, env?: Record<string, string>) => Outcome {
  return (args, input = '', env = {}) => {
    const { status, stdout, stderr } = spawnSync(process.execPath, [program, ...args], {
      cwd: directory,
      input,
      env: { ...process.env, ...env },
      encoding: 'utf8',
    })
    return { status, out: stdout, err: stderr }
  }
}
