import { setImmediate } from '../../util/timers.js'
import type { Calls, Done, FileCalls, Status, WholeStatus, Wholly } from '../calls.js'
import type { HandOver } from './hand-over.js'

/** What became of the files that a thread had open when it ended. */
export interface Remains {
  /**
   * Whether Node closed them. It does so in a worker of a worker, whatever that one asks for: then their numbers may be somebody
   * else's by now.
   */
  areClosed: boolean
}

/** What this thread does by itself, beside closing files once the other one is gone. */
export type BlockingCalls = FileCalls & Pick<Calls, 'lstatSync'>

/**
 * The calls of a writer, made by a thread; `syncing` may be another one, for syncs of files. `own`: the calls of this one, for what
 * blocks anyway, and for closing files once the thread is gone. While it lives the thread closes what it opened: Node may keep books
 * of what a thread has open, and what stands there when the thread ends it closes, by number.
 */
export function threadCalls(handOver: HandOver, syncing: HandOver, own: BlockingCalls, { areClosed }: Remains): Calls {
  const { fstatSync, readSync, writeSync, writevSync, fdatasyncSync, ftruncateSync, lstatSync } = own
  const close = (fd: number, done: Done<void>) => {
    if (!handOver.hasEnded) handOver.call('close', [fd], done)
    else if (areClosed) setImmediate(done, null)
    else own.close(fd, done)
  }
  return {
    // Documented: nobody is told. Whoever lets the thread go waits for it.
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
  throw new RangeError(`Bytes ${offset} to ${offset + length} lie outside of a buffer of ${buffer.length}`)
}
