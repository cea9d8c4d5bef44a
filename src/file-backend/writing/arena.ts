import { allocateMemory, type Memory, viewMemory } from '../../codec/bytes/memory.js'
import { wasmCodec } from '../../codec/bytes/wasm.js'
import { defaultSizes, sizes } from '../../common/tuning.js'

/**
 * Free commit buffers, shared by all logs of the thread so that an idle log uses none. Arenas in WebAssembly memory are
 * taken first, because they can be checksummed without a copy.
 */
const pool: Memory[] = wasmCodec === undefined ? [] : [...wasmCodec.arenas]
const MAX_POOL_SIZE = pool.length + 2

/** Maps a shortened view to its arena. Used only when tests reduce `sizes.arenaBytes`. */
const parents = new WeakMap<Memory, Memory>()

/**
 * Returns a buffer of at least `bytes` bytes. If the pool is empty, a commit that is expected to stay small gets a
 * buffer of `expectedBytes`, so that many logs with small commits do not allocate a full arena each.
 */
export function acquireArena(bytes: number, expectedBytes = Infinity): Memory {
  if (bytes > sizes.arenaBytes) return allocateMemory(bytes)
  if (pool.length === 0 && expectedBytes < sizes.arenaBytes) return allocateMemory(Math.max(bytes, expectedBytes))
  const arena = pool.pop() ?? allocateMemory(defaultSizes.arenaBytes)
  if (sizes.arenaBytes === arena.bytes.length) return arena
  const view = viewMemory(arena.bytes.subarray(0, sizes.arenaBytes), arena.address)
  parents.set(view, arena)
  return view
}

/** Returns a buffer to the pool. No I/O may still refer to it. */
export function releaseArena(memory: Memory): void {
  const arena = memory.bytes.length === defaultSizes.arenaBytes ? memory : parents.get(memory)
  if (arena === undefined) return
  if (arena.address >= 0) pool.push(arena)
  else if (pool.length < MAX_POOL_SIZE) pool.unshift(arena)
}
