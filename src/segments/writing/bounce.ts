import { alignedBuffer } from '../../codec/bytes/buffers.js'
import { wasmCodec } from '../../codec/bytes/wasm.js'
import { defaultSizes, sizes } from '../../core/tuning.js'
import { type IoTask, runAsync, runSync } from '../../file-system/io-task.js'

/** Buffers per thread. There are several so that one stalled disk does not block logs on other disks. */
const MOST = 8

const free: Buffer[] = wasmCodec === undefined ? [] : [wasmCodec.bounce.bytes]
let made = free.length
const waiting: ((bounce: Buffer) => void)[] = []

/**
 * Runs `use` with a page-aligned bounce buffer, for direct writes of unaligned data. All logs in a thread share the
 * pool. If it is exhausted, an asynchronous task waits and a synchronous task throws BouncePoolExhausted.
 */
export function* bouncing<R>(use: (bounce: Buffer) => IoTask<R>): IoTask<R> {
  if (wasmCodec === undefined) throw new Error('Direct I/O requires WebAssembly for aligned memory')
  return (yield { wait: () => inTurn(use), block: () => atOnce(use) }) as R
}

export class BounceTaken extends Error {
  constructor() {
    super('all bounce buffers for direct I/O are in use')
  }
}

async function inTurn<R>(use: (bounce: Buffer) => IoTask<R>): Promise<R> {
  const bounce = take() ?? (await new Promise<Buffer>(resolve => waiting.push(resolve)))
  try {
    return await runAsync(use(bounce.subarray(0, sizes.bounceBytes)))
  } finally {
    giveBack(bounce)
  }
}

function atOnce<R>(use: (bounce: Buffer) => IoTask<R>): R {
  const bounce = take()
  if (bounce === undefined) throw new BounceTaken()
  try {
    return runSync(use(bounce.subarray(0, sizes.bounceBytes)))
  } finally {
    giveBack(bounce)
  }
}

function take(): Buffer | undefined {
  const bounce = free.pop()
  if (bounce !== undefined || made === MOST) return bounce
  try {
    const more = alignedBuffer(defaultSizes.bounceBytes)
    made++
    return more
  } catch {
    // Out of memory. Wait for an existing buffer instead.
    return undefined
  }
}

function giveBack(bounce: Buffer): void {
  const next = waiting.shift()
  if (next === undefined) free.push(bounce)
  else next(bounce)
}
