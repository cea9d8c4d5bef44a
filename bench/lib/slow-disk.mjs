import { execFileSync, spawnSync } from 'node:child_process'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'

/** Returns a reason if this machine cannot simulate a slow disk. */
export function cannotSlowDisk() {
  const canPreload = process.platform === 'linux' && spawnSync('cc', ['--version']).status === 0
  return !canPreload && 'a slow disk is simulated only on Linux with cc'
}

/** Returns the environment of a process whose syncs take 2 ms longer. Compiles slow-sync.c into `directory`. */
export function slowDisk(directory) {
  if (cannotSlowDisk()) return {}
  const library = join(directory, `slow-sync-${process.hrtime.bigint()}.so`)
  execFileSync('cc', ['-shared', '-fPIC', '-o', library, fileURLToPath(new URL('slow-sync.c', import.meta.url))])
  return { LD_PRELOAD: library }
}
