/** The differences between operating systems that the log acts on. Other folders ask for a rule, not for a system. */
export interface PlatformRules {
  /** For messages only. */
  readonly name: NodeJS.Platform
  /** See `FileSystem.cannotReplaceOpenFile`. */
  readonly cannotReplaceOpenFile: boolean
  /** See `FileSystem.cannotSyncReadOnlyFile`. */
  readonly cannotSyncReadOnlyFile: boolean
  /** See `FileSystem.syncProvesCachedData`. */
  readonly syncProvesCachedData: boolean
  /** Node.js has no call that syncs a directory. */
  readonly cannotSyncDirectory: boolean
  /** See `FileSystem.cannotReadLockedFile`. */
  readonly cannotReadLockedFile: boolean
  /** Access is controlled by a mode and an owner. Otherwise those that Node.js reports are synthetic. */
  readonly hasFileModes: boolean
  /** A path and a descriptor of the same file always report the same device. */
  readonly hasDeviceNumbers: boolean
  /** A local socket is a file, so permissions restrict who connects. Node.js cannot restrict a named pipe. */
  readonly hasSocketFiles: boolean
  /** /proc/self/fd gives each descriptor a path, which stays valid if a directory is renamed. */
  readonly hasDescriptorPaths: boolean
  /** statfs() reports the type codes of node/magic.ts. */
  readonly hasFileSystemTypes: boolean
}

export function platformRules(name: NodeJS.Platform = process.platform): PlatformRules {
  const isWindows = name === 'win32'
  return {
    name,
    // libuv renames with MoveFileExW(), which has no POSIX semantics.
    cannotReplaceOpenFile: isWindows,
    // FlushFileBuffers() requires a handle with write access.
    cannotSyncReadOnlyFile: isWindows,
    // After a failed write, XNU's cluster_ioerror() leaves the pages dirty or discards them. Linux marks them clean.
    syncProvesCachedData: name === 'darwin',
    cannotSyncDirectory: isWindows,
    cannotReadLockedFile: isWindows,
    hasFileModes: !isWindows,
    // In libuv 1.49 and 1.50, lstat() reads the volume's serial number from the wrong field of a Windows structure.
    hasDeviceNumbers: !isWindows,
    hasSocketFiles: !isWindows,
    hasDescriptorPaths: name === 'linux' || name === 'android',
    hasFileSystemTypes: name === 'linux',
  }
}
