/** `power`: a power loss. `kill`: SIGKILL. `writeback`: SIGKILL, after which the dirty pages fail to reach the disk. */
export interface Crash {
  kind: 'power' | 'kill' | 'writeback'
  seed: number
}

/** A crash at one step of a run. A sequence of them, called a path, identifies a crash image. */
export interface CrashPoint {
  step: number
  crash: Crash
}

/** `31power7/4kill0` is a power loss with seed 7 at step 31, then a kill with seed 0 at step 4 after the restart. */
export function formatPath(path: readonly CrashPoint[]): string {
  return path.map(({ step, crash }) => `${step}${crash.kind}${crash.seed}`).join('/')
}

export function parsePath(text: string): CrashPoint[] {
  if (text === '') return []
  return text.split('/').map(part => {
    const match = /^(\d+)(power|kill|writeback)(\d+)$/.exec(part)
    if (match === null)
      throw new TypeError(`Invalid crash point '${part}'. Expected <step>(power|kill|writeback)<seed>.`)
    const [, step, kind, seed] = match
    return { step: Number(step), crash: { kind: kind as Crash['kind'], seed: Number(seed) } }
  })
}
