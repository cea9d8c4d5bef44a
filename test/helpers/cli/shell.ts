import { writeFileSync } from 'node:fs'
import { delimiter, join } from 'node:path'
import { withoutSlowSyncs } from '../printed.js'
import { fromRoot } from '../project.js'
import { spawnSync } from '../sync-process.js'

/** Path of the built CLI. */
export const program = fromRoot('dist/cli/walrus.cjs')

/** Installs the `walrus-wal` command in `directory`, and returns an environment in which a POSIX shell finds it. */
export function installCommand(directory: string): NodeJS.ProcessEnv {
  writeFileSync(join(directory, 'walrus-wal'), `#!/bin/sh\nexec '${process.execPath}' '${program}' "$@"\n`, {
    mode: 0o755,
  })
  return { ...process.env, PATH: directory + delimiter + process.env.PATH }
}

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
    return { status, out: stdout, err: withoutSlowSyncs(stderr) }
  }
}
