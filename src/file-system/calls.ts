/** A Node-style callback. */
export type Done<T> = (error: NodeJS.ErrnoException | null, value?: T) => void

/** The fields of `fs.Stats` that the log uses. */
export interface Status {
  mode: number
  size: number
}

/** The fields of `fs.BigIntStats` that the log uses. Inode numbers need all 64 bits. */
export interface WholeStatus {
  mode: bigint
  size: bigint
  dev: bigint
  ino: bigint
  nlink: bigint
  mtimeNs: bigint
}

export interface Wholly {
  bigint: true
}

/** The subset of node:fs that operates on a file descriptor. */
export interface FileCalls {
  close(fd: number, done: Done<void>): void
  closeSync(fd: number): void
  fdatasync(fd: number, done: Done<void>): void
  fdatasyncSync(fd: number): void
  fchmod(fd: number, mode: number, done: Done<void>): void
  fstat(fd: number, done: Done<Status>): void
  fstatSync(fd: number): Status
  fstatSync(fd: number, wholly: Wholly): WholeStatus
  ftruncate(fd: number, length: number, done: Done<void>): void
  ftruncateSync(fd: number, length: number): void
  read(fd: number, buffer: Uint8Array, offset: number, length: number, position: number, done: Done<number>): void
  readSync(fd: number, buffer: Uint8Array, offset: number, length: number, position: number): number
  write(fd: number, buffer: Uint8Array, offset: number, length: number, position: number, done: Done<number>): void
  writeSync(fd: number, buffer: Uint8Array, offset: number, length: number, position: number): number
  writev(fd: number, buffers: readonly Uint8Array[], position: number, done: Done<number>): void
  writevSync(fd: number, buffers: readonly Uint8Array[], position: number): number
}

/** The subset of node:fs that a writer needs. Implemented by node:fs itself and by the writer thread. */
export interface Calls extends FileCalls {
  fsync(fd: number, done: Done<void>): void
  link(existing: string, path: string, done: Done<void>): void
  lstat(path: string, done: Done<Status>): void
  lstat(path: string, wholly: Wholly, done: Done<WholeStatus>): void
  lstatSync(path: string, wholly: Wholly): WholeStatus
  open(path: string, flags: number, mode: number, done: Done<number>): void
  rename(from: string, to: string, done: Done<void>): void
  unlink(path: string, done: Done<void>): void
}
