import type { FileSystem } from '../../common/backend/file-system.js'
import { connectLocal, directoryId, listenLocal } from '../../file-system/local-socket.js'

/** All I/O of a shared log. Tests replace it, to run several processes in virtual time. */
export interface OperatingSystem {
  /** Undefined for the real one. */
  readonly fileSystem: FileSystem | undefined
  readonly connectLocal: typeof connectLocal
  readonly listenLocal: typeof listenLocal
  readonly directoryId: typeof directoryId
}

export const realSystem: OperatingSystem = { fileSystem: undefined, connectLocal, listenLocal, directoryId }
