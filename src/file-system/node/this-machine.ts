import { hostname } from 'node:os'
import { builtin } from '../../util/builtins.js'
import { tryGet } from '../../util/try-get.js'

const nodeFs = builtin('fs')

/** The host name, or a placeholder in runtimes that deny access to it. */
export function hostName(): string {
  return tryGet(hostname) ?? 'an unnamed host'
}

let thisBoot: string | undefined
let thisStart: string | undefined
let thisNamespace: string | undefined

/** Identifies the current boot of the kernel. Containers share it with their host. Linux only. */
export function bootId(): string | undefined {
  thisBoot ??= readText('/proc/sys/kernel/random/boot_id')?.trim()
  return thisBoot
}

/** Identifies the PID namespace of this process. Linux only. */
export function pidNamespace(): string | undefined {
  thisNamespace ??= tryGet(() => nodeFs.readlinkSync('/proc/self/ns/pid'))
  return thisNamespace
}

/** Start time of a process in clock ticks since boot. Undefined if the process does not exist or /proc is missing. */
export function processStart(pid: number): string | undefined {
  if (pid !== process.pid) return readStartTime(pid)
  thisStart ??= readStartTime(pid)
  return thisStart
}

function readStartTime(pid: number): string | undefined {
  const stat = readText(`/proc/${pid}/stat`)
  // The start time is field 22. Field 2 is the command name in parentheses and may contain spaces.
  return stat?.slice(stat.lastIndexOf(')') + 2).split(' ')[19]
}

/** True if a process with this PID exists, even if it belongs to another user. */
export function isAlive(pid: number): boolean {
  try {
    return process.kill(pid, 0)
  } catch (error) {
    return (error as NodeJS.ErrnoException).code === 'EPERM'
  }
}

/** Undefined if this is not Linux, there is no such process, or permission is denied. */
function readText(path: string): string | undefined {
  return tryGet(() => nodeFs.readFileSync(path, 'utf8'))
}
