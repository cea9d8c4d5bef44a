import type { FileSystem } from '../../file-system/types.js'
import type { Clock } from '../../util/clock.js'

/** What the transport takes from its process. Tests replace it, to run several processes in virtual time. */
export interface Host {
  clock: Clock
  fileSystem: FileSystem
  /** How long the worker has taken to get to the transport. An early exit counts that against pino's limit. Default: 0. */
  loadMs?: number
  /** Prints one report, which has no newline. */
  print(line: string): void
}
