import { setImmediate } from '../../util/timers.js'
import type { Calls, Done, FileCalls, Status, WholeStatus, Wholly } from '../calls.js'
import type { HandOver } from './hand-over.js'

export interface Remains {
  /** True if Node closes the thread's descriptors when it exits, as it does for nested workers. */
  areClosed: boolean
}

/** Calls that run on the current thread. */
export type BlockingCalls = FileCalls & Pick<Calls, 'lstatSync'>

/**
 * Implements `Calls` on a writer thread. `syncChannel` runs fdatasync and may be the same as `channel`. `local` runs
 * the blocking calls, and closes files after the thread has exited.
 *
 * A running thread must close the files it opened. Node may track them and would close those descriptor numbers again
 * when the thread exits.
 */
export function threadCalls(handOver: HandOver, syncing: HandOver, own: BlockingCalls, { areClosed }: Remains): Calls {
  const { fstatSync, readSync, writeSync, writevSync, fdatasyncSync, ftruncateSync, lstatSync } = own
  const close = (fd: number, done: Done<void>) => {
    if (!handOver.hasEnded) handOver.call('close', [fd], done)
    else if (areClosed) setImmediate(done, null)
    else own.close(fd, done)
  }
  return {
    // Errors are ignored, as File.closeSync() allows. Stopping the thread waits for the call.
    closeSync: fd => close(fd, () => undefined),
    ...{ fstatSync, readSync, writeSync, writevSync, fdatasyncSync, ftruncateSync, lstatSync },
    close,
    fdatasync: (fd, done) => syncing.call('fdatasync', [fd], done),
    fchmod: (fd, mode, done) => handOver.call('fchmod', [fd, mode], done),
    fstat: (fd, done) => handOver.call('fstat', [fd], done),
    fsync: (fd, done) => handOver.call('fsync', [fd], done),
    ftruncate: (fd, length, done) => handOver.call('ftruncate', [fd, length], done),
    link: (existing, path, done) => handOver.call('link', [existing, path], done),
    lstat: (path: string, ...[wholly, done]: [Done<Status>] | [Wholly, Done<WholeStatus>]) => {
      if (done === undefined) handOver.call('lstat', [path], wholly as Done<Status>)
      else handOver.call('lstat', [path, wholly as Wholly], done)
    },
    open: (path, flags, mode, done) => handOver.call('open', [path, flags, mode], done),
    read: (fd, buffer, offset, length, position, done: Done<number>) =>
      handOver.read(fd, part(buffer, offset, length), position, done),
    rename: (from, to, done) => handOver.call('rename', [from, to], done),
    unlink: (path, done) => handOver.call('unlink', [path], done),
    write: (fd, buffer, offset, length, position, done: Done<number>) =>
      handOver.write(fd, [part(buffer, offset, length)], position, done),
    writev: (fd, buffers, position, done) => handOver.write(fd, buffers, position, done),
  }
}

function part(buffer: Uint8Array, offset: number, length: number): Uint8Array {
  if (offset >= 0 && length >= 0 && offset + length <= buffer.length) return buffer.subarray(offset, offset + length)
  throw new RangeError(`Byte range ${offset} to ${offset + length} is outside a buffer of ${buffer.length} bytes`)
}
