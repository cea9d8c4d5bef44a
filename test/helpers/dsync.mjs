// For child processes that run the built library on a real file system.
import fs from 'node:fs'
import { syncBuiltinESMExports } from 'node:module'

/** Hides the type of every file system, so that logs write and fsync instead of using O_DSYNC. */
export function disableDsync() {
  const { statfsSync } = fs
  fs.statfsSync = (...args) => ({ ...statfsSync(...args), type: 0 })
  syncBuiltinESMExports()
}

/** Whether this process has a file open with O_DSYNC. Always false without Linux's /proc. */
export function hasDsyncFile() {
  if (process.platform !== 'linux') return false
  return fs.readdirSync('/proc/self/fdinfo').some(fd => {
    try {
      const [, flags] = /flags:\s*(\d+)/.exec(fs.readFileSync(`/proc/self/fdinfo/${fd}`, 'utf8'))
      return (Number.parseInt(flags, 8) & fs.constants.O_DSYNC) !== 0
    } catch {
      return false // Closed since it was listed.
    }
  })
}
