import { allocateMemory, type Memory, viewMemory } from '../../codec/bytes/memory.js'
import { wasmCodec } from '../../codec/bytes/wasm.js'
import { defaultSizes, sizes } from '../../core/tuning.js'

/**
 * What commits are gathered in unless a batch needs more: a megabyte. Larger ones did not write faster, smaller ones cost more
 * syncs. Those of the kernel come first, because their checksums cost half; all logs of the thread share them, and an idle log
 * holds none.
 */
const spare: Memory[] = wasmCodec === undefined ? [] : [...wasmCodec.arenas]
/** How many arenas of JavaScript's memory are kept beside. */
const MAX_SPARE = spare.length + 2

/** Arenas of which a part is out, as long as arenas are to be smaller than they were laid out. */
const wholes = new WeakMap<Memory, Memory>()

/** Memory for a commit of up to `bytes`. */
export function acquireArena(bytes: number): Memory {
  if (bytes > sizes.arenaBytes) return allocateMemory(bytes)
  const whole = spare.pop() ?? allocateMemory(defaultSizes.arenaBytes)
  return sizes.arenaBytes === whole.bytes.length ? whole : partOf(whole)
}

function partOf(whole: Memory): Memory {
  const part = viewMemory(whole.bytes.subarray(0, sizes.arenaBytes), whole.address)
  wholes.set(part, whole)
  return part
}

/** Gives memory back that nobody reads or writes any more. */
export function releaseArena(given: Memory): void {
  const isWhole = given.bytes.length === defaultSizes.arenaBytes
  const memory = isWhole ? given : wholes.get(given)
  if (memory === undefined) return
  if (memory.address >= 0) spare.push(memory)
  else if (spare.length < MAX_SPARE) spare.unshift(memory)
}
