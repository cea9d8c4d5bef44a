/** A Node-style callback. */
export type Callback<T> = (error: NodeJS.ErrnoException | null, value?: T) => void

/** The fields of `fs.Stats` that the log uses. */
export interface Stats {
  mode: number
  size: number
}

/** The fields of `fs.BigIntStats` that the log uses. Inode numbers need all 64 bits. */
export interface BigIntStats {
  mode: bigint
  size: bigint
  dev: bigint
  ino: bigint
  nlink: bigint
  uid: bigint
  gid: bigint
  mtimeNs: bigint
}

export interface BigIntOption {
  bigint: true
}

/** The subset of node:fs that operates on a file descriptor. */
export interface FileCalls {
  close(fd: number, done: Callback<void>): void
  closeSync(fd: number): void
  fdatasync(fd: number, done: Callback<void>): void
  fdatasyncSync(fd: number): void
  fchmod(fd: number, mode: number, done: Callback<void>): void
  fstat(fd: number, done: Callback<Stats>): void
  fstatSync(fd: number): Stats
  fstatSync(fd: number, options: BigIntOption): BigIntStats
  ftruncate(fd: number, length: number, done: Callback<void>): void
  ftruncateSync(fd: number, length: number): void
  read(fd: number, buffer: Uint8Array, offset: number, length: number, position: number, done: Callback<number>): void
  readSync(fd: number, buffer: Uint8Array, offset: number, length: number, position: number): number
  write(fd: number, buffer: Uint8Array, offset: number, length: number, position: number, done: Callback<number>): void
  writeSync(fd: number, buffer: Uint8Array, offset: number, length: number, position: number): number
  writev(fd: number, buffers: readonly Uint8Array[], position: number, done: Callback<number>): void
  writevSync(fd: number, buffers: readonly Uint8Array[], position: number): number
}

/** The subset of node:fs that a writer needs. Implemented by node:fs itself and by the writer thread. */
export interface Calls extends FileCalls {
  fsync(fd: number, done: Callback<void>): void
  link(existing: string, path: string, done: Callback<void>): void
  lstat(path: string, done: Callback<Stats>): void
  lstat(path: string, options: BigIntOption, done: Callback<BigIntStats>): void
  lstatSync(path: string, options: BigIntOption): BigIntStats
  open(path: string, flags: number, mode: number, done: Callback<number>): void
  rename(from: string, to: string, done: Callback<void>): void
  unlink(path: string, done: Callback<void>): void
}
