import { alignedBuffer } from '../../codec/bytes/buffers.js'
import { wasmCodec } from '../../codec/bytes/wasm.js'
import { defaultSizes, sizes } from '../../core/tuning.js'
import { type IoTask, runAsync, runSync } from '../../file-system/io-task.js'

/** Buffers per thread. There are several so that one stalled disk does not block logs on other disks. */
const MAX_BUFFERS = 8

const free: Buffer[] = wasmCodec === undefined ? [] : [wasmCodec.bounce.bytes]
let allocated = free.length
const waiting: ((bounce: Buffer) => void)[] = []

/**
 * Runs `use` with a page-aligned bounce buffer, for direct writes of unaligned data. All logs in a thread share the
 * pool. If it is exhausted, an asynchronous task waits and a synchronous task throws BouncePoolExhausted.
 */
export function* withBounceBuffer<R>(use: (bounce: Buffer) => IoTask<R>): IoTask<R> {
  if (wasmCodec === undefined) throw new Error('Direct I/O requires WebAssembly for aligned memory')
  return (yield { wait: () => useAsync(use), block: () => useSync(use) }) as R
}

export class BouncePoolExhausted extends Error {
  constructor() {
    super('all bounce buffers for direct I/O are in use')
  }
}

async function useAsync<R>(use: (bounce: Buffer) => IoTask<R>): Promise<R> {
  const bounce = acquire() ?? (await new Promise<Buffer>(resolve => waiting.push(resolve)))
  try {
    return await runAsync(use(bounce.subarray(0, sizes.bounceBytes)))
  } finally {
    release(bounce)
  }
}

function useSync<R>(use: (bounce: Buffer) => IoTask<R>): R {
  const bounce = acquire()
  if (bounce === undefined) throw new BouncePoolExhausted()
  try {
    return runSync(use(bounce.subarray(0, sizes.bounceBytes)))
  } finally {
    release(bounce)
  }
}

function acquire(): Buffer | undefined {
  const bounce = free.pop()
  if (bounce !== undefined || allocated === MAX_BUFFERS) return bounce
  try {
    const buffer = alignedBuffer(defaultSizes.bounceBytes)
    allocated++
    return buffer
  } catch {
    // Out of memory. Wait for an existing buffer instead.
    return undefined
  }
}

function release(bounce: Buffer): void {
  const next = waiting.shift()
  if (next === undefined) free.push(bounce)
  else next(bounce)
}
