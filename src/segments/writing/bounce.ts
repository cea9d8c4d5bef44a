import { alignedBuffer } from '../../codec/bytes/buffers.js'
import { wasmCodec } from '../../codec/bytes/wasm.js'
import { defaultSizes, sizes } from '../../core/tuning.js'
import { type IoTask, runAsync, runSync } from '../../file-system/io-task.js'

/** So many writes of this kind go on at a time in a thread. A disk that does not answer keeps what it was given, and the others go on. */
const MOST = 8

const free: Buffer[] = wasmCodec === undefined ? [] : [wasmCodec.bounce.bytes]
let made = free.length
const waiting: ((bounce: Buffer) => void)[] = []

/**
 * Runs `use` with a megabyte of page-aligned memory, for direct writes of what lies elsewhere. The logs of a thread share what there is:
 * where all of it is in use they wait. A course that blocks cannot wait for the others, and then throws BounceTaken.
 */
export function* bouncing<R>(use: (bounce: Buffer) => IoTask<R>): IoTask<R> {
  if (wasmCodec === undefined) throw new Error('direct I/O needs the memory of the kernel')
  return (yield { wait: () => inTurn(use), block: () => atOnce(use) }) as R
}

/** All memory is in use by other logs of this thread, and nobody can wait for it who blocks. */
export class BounceTaken extends Error {
  constructor() {
    super('the memory for direct writes is in use')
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
    // The process may have no more of it: what there is comes back.
    return undefined
  }
}

function giveBack(bounce: Buffer): void {
  const next = waiting.shift()
  if (next === undefined) free.push(bounce)
  else next(bounce)
}
