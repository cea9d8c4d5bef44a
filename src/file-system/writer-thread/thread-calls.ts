import { setImmediate } from '../../util/timers.js'
import type { BigIntOption, BigIntStats, Callback, Calls, FileCalls, Stats } from '../calls.js'
import type { ThreadChannel } from './channel.js'

export interface ExitBehavior {
  /** True if Node closes the thread's descriptors when it exits, as it does for nested workers. */
  closesFdsOnExit: boolean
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
export function threadCalls(
  channel: ThreadChannel,
  syncChannel: ThreadChannel,
  local: BlockingCalls,
  { closesFdsOnExit }: ExitBehavior,
): Calls {
  const { fstatSync, readSync, writeSync, writevSync, fdatasyncSync, ftruncateSync, lstatSync } = local
  const close = (fd: number, done: Callback<void>) => {
    if (!channel.hasEnded) channel.call('close', [fd], done)
    else if (closesFdsOnExit) setImmediate(done, null)
    else local.close(fd, done)
  }
  return {
    // Errors are ignored, as File.closeSync() allows. Stopping the thread waits for the call.
    closeSync: fd => close(fd, () => undefined),
    ...{ fstatSync, readSync, writeSync, writevSync, fdatasyncSync, ftruncateSync, lstatSync },
    close,
    fdatasync: (fd, done) => syncChannel.call('fdatasync', [fd], done),
    fchmod: (fd, mode, done) => channel.call('fchmod', [fd, mode], done),
    fstat: (fd, done) => channel.call('fstat', [fd], done),
    fsync: (fd, done) => channel.call('fsync', [fd], done),
    ftruncate: (fd, length, done) => channel.call('ftruncate', [fd, length], done),
    link: (existing, path, done) => channel.call('link', [existing, path], done),
    lstat: (path: string, ...[options, done]: [Callback<Stats>] | [BigIntOption, Callback<BigIntStats>]) => {
      if (done === undefined) channel.call('lstat', [path], options as Callback<Stats>)
      else channel.call('lstat', [path, options as BigIntOption], done)
    },
    open: (path, flags, mode, done) => channel.call('open', [path, flags, mode], done),
    read: (fd, buffer, offset, length, position, done: Callback<number>) =>
      channel.read(fd, checkedSlice(buffer, offset, length), position, done),
    rename: (from, to, done) => channel.call('rename', [from, to], done),
    unlink: (path, done) => channel.call('unlink', [path], done),
    write: (fd, buffer, offset, length, position, done: Callback<number>) =>
      channel.write(fd, [checkedSlice(buffer, offset, length)], position, done),
    writev: (fd, buffers, position, done) => channel.write(fd, buffers, position, done),
  }
}

function checkedSlice(buffer: Uint8Array, offset: number, length: number): Uint8Array {
  if (offset >= 0 && length >= 0 && offset + length <= buffer.length) return buffer.subarray(offset, offset + length)
  throw new RangeError(`Byte range ${offset} to ${offset + length} is outside a buffer of ${buffer.length} bytes`)
}
