export const HOUR_MS = 3_600_000
export const retention = { refreshMs: 2 * HOUR_MS, maxAgeMs: 2 * HOUR_MS }
export const ERASED_KEY = 'customer-3'
/** Occurs in every payload and header of that customer, and nowhere else. */
export const SECRET = 'ada@example.org'

/** The argument of a child process, as JSON. */
export interface Setup {
  directory: string
  s3: { endpoint: string; bucket: string; credentials: { accessKeyId: string; secretAccessKey: string } }
  /** The test clock. */
  time: number
  /** The process sends itself SIGKILL at this point. */
  killAt?: 'compaction' | 'refresh' | 'prune' | undefined
}

/** The service answers with a log index. */
export interface Command {
  name: 'sync' | 'delete' | 'compact' | 'stop'
  time: number
}
