// A synchronous child blocks the worker, so the test's own timeout cannot end one that hangs. These have their own.
import childProcess from 'node:child_process'

const LIMIT = { timeout: 240_000, killSignal: 'SIGKILL' }

function limited<Run extends (command: string, args: string[], options: object) => unknown>(run: Run): Run {
  return ((command: string, argsOrOptions?: string[] | object, options?: object) =>
    Array.isArray(argsOrOptions)
      ? run(command, argsOrOptions, { ...LIMIT, ...options })
      : run(command, [], { ...LIMIT, ...argsOrOptions, ...options })) as unknown as Run
}

export const execFileSync = limited(childProcess.execFileSync)
export const spawnSync = limited(childProcess.spawnSync)
