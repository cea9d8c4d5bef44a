import { type IoTask, runAsync } from './io-task.js'
import type { File } from './types.js'

/** Reads `length` bytes into `buffer`, retrying short reads. Returns fewer only at the end of the file. */
export async function readFully(file: File, buffer: Uint8Array, length: number, position: number): Promise<number> {
  let done = 0
  while (done < length) {
    const count = await file.read(buffer, done, length - done, position + done)
    if (count === 0) break
    done += count
  }
  return done
}

export function readFullySync(file: File, buffer: Uint8Array, length: number, position: number): number {
  let done = 0
  while (done < length) {
    const count = file.readSync(buffer, done, length - done, position + done)
    if (count === 0) break
    done += count
  }
  return done
}

/**
 * Writes all of `bytes`, retrying short writes. On a full disk the first write is short and only the retry returns the
 * errno. A write of zero bytes is treated as ENOSPC.
 */
export function writeFully(file: File, bytes: Uint8Array, position: number): Promise<void> {
  return runAsync(writeTask(file, bytes, position))
}

/** Like `writeFully` for consecutive buffers. Uses writev if available. */
export function writeAllFully(file: File, buffers: readonly Uint8Array[], position: number): Promise<void> {
  return runAsync(writeAllTask(file, buffers, position))
}

/** Runs between a short write and the write of the rest. `end` is the file offset that was reached. */
type AfterShortWrite = (end: number) => IoTask<void>

/** `writeFully` as an IoTask. */
export function* writeTask(
  file: File,
  bytes: Uint8Array,
  position: number,
  afterShort?: AfterShortWrite,
): IoTask<void> {
  let done = 0
  while (done < bytes.length) {
    const from = done
    const count = (yield {
      wait: () => file.write(bytes, from, bytes.length - from, position + from),
      block: () => file.writeSync!(bytes, from, bytes.length - from, position + from),
    }) as number
    if (count === 0) throw emptyWriteError(file.path)
    done += count
    if (afterShort !== undefined && done < bytes.length) yield* afterShort(position + done)
  }
}

/** `writeAllFully` as an IoTask. */
export function writeAllTask(
  file: File,
  buffers: readonly Uint8Array[],
  position: number,
  afterShort?: AfterShortWrite,
): IoTask<void> {
  if (buffers.length === 1) return writeTask(file, buffers[0]!, position, afterShort)
  return writeManyTask(file, buffers, position, afterShort)
}

function* writeManyTask(
  file: File,
  buffers: readonly Uint8Array[],
  position: number,
  afterShort: AfterShortWrite | undefined,
): IoTask<void> {
  let written = file.writev === undefined ? 0 : yield* writevTask(file, buffers, position)
  const isShort = file.writev !== undefined && written < buffers.reduce((sum, { length }) => sum + length, 0)
  if (afterShort !== undefined && isShort) yield* afterShort(position + written)
  let at = position
  for (const buffer of buffers) {
    const done = Math.min(written, buffer.length)
    written -= done
    if (done < buffer.length) yield* writeTask(file, buffer.subarray(done), at + done, afterShort)
    at += buffer.length
  }
}

function* writevTask(file: File, buffers: readonly Uint8Array[], position: number): IoTask<number> {
  return (yield {
    wait: () => file.writev!(buffers, position),
    block: () => file.writevSync!(buffers, position),
  }) as number
}

export function* syncTask(file: File): IoTask<void> {
  yield { wait: () => file.sync(), block: () => file.syncSync!() }
}

export function* truncateTask(file: File, length: number): IoTask<void> {
  yield { wait: () => file.truncate(length), block: () => file.truncateSync!(length) }
}

function emptyWriteError(path: string): Error {
  const error = new Error(`ENOSPC: a write to '${path}' wrote nothing`)
  return Object.assign(error, { code: 'ENOSPC', errno: -28, syscall: 'write', path })
}
