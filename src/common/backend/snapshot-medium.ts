/** The I/O of snapshots. Which ones to load, keep and delete is decided above it, in the same way for every backend. */
export interface SnapshotMedium {
  /** A missing directory is empty. What an interrupted write() has left has a name that `isTempFile()` matches. */
  list(directory: string): Promise<string[]>
  /** With 'metadata', a medium that has no `makeDurable` may leave the state empty. */
  read(path: string, need: 'state' | 'metadata'): Promise<ReadResult>
  /** Resolves with the size, once the snapshot is durable. It appears whole or not at all. */
  write(path: string, metadata: SnapshotMetadata, state: Uint8Array): Promise<number>
  /** Resolves with whether it has removed something. */
  remove(path: string): Promise<boolean>
  /** For a medium on which a snapshot can be readable although its write() has not completed. */
  makeDurable?(path: string, metadata: SnapshotMetadata, state: Uint8Array): Promise<boolean>
  /** What a person can do about a snapshot of another log, if it is no file. */
  readonly foreignAdvice?: string
  /** Whether a call has failed because this client has no permission for any snapshot. */
  isDenied?(error: unknown): boolean
  /** Makes the removals durable. */
  sync?(directory: string): Promise<void>
  removeDirectory?(directory: string): Promise<void>
}

export interface SnapshotMetadata {
  /** The log that the state was derived from. */
  logId: string
  revision?: number | string | undefined
  /** Position of the last entry included in the state. */
  position: string
  /** Name of the state's encoding. */
  encoding: string
  /** Milliseconds since the Unix epoch. */
  savedAt: number
}

/**
 * Corruption is returned as a `problem` instead of being thrown. A routine problem needs nobody's attention. A file with
 * a `readError` may be intact.
 */
export type SnapshotProblem = { problem: string; isRoutine?: boolean; readError?: unknown }
export type IntactSnapshot = { metadata: SnapshotMetadata; state: Buffer; bytes: number }
export type ReadResult = IntactSnapshot | SnapshotProblem
