import { sizes } from '../../core/tuning.js'
import { type ScanDetails, type ScanState, trackTimestamp, type Window } from './memory.js'
import { wasmCodec } from './wasm.js'

/* Moves input and results between JavaScript and the WebAssembly scan loop. */

/** Copies the range to the WebAssembly staging buffer. Returns false if the scan must run in JavaScript. */
export function stage(window: Window, from: number, available: number): boolean {
  if (wasmCodec === undefined || window.length > sizes.stageBytes) return false
  const { start, bytes } = window
  if (bytes === wasmCodec.stage.bytes) return true
  wasmCodec.stage.bytes.set(bytes.subarray(from - start, Math.max(from, available) - start), from - start)
  return true
}

interface WasmScan {
  base: number
  /** File offset of the byte at address `base`. */
  start: number
  count: number
  /** How many entries had been found before this run. */
  before: number
}

/** Extends the timestamp range by the entries of the last WebAssembly scan. */
export function trackTimestamps(details: ScanDetails, base: number, count: number): void {
  const { slots, times } = wasmCodec!
  if (count === 0) return
  wasmCodec!.timeRange(base, count, slots.byteOffset)
  trackTimestamp(details, times[0]!)
  trackTimestamp(details, times[1]!)
}

/** Advances `state` to where the WebAssembly scan stopped. */
export function applyScanResult(state: ScanState, result: Int32Array, { base, start, count, before }: WasmScan): void {
  const { batch, remaining, index } = state
  const batchEntries = result[4]!
  if (batchEntries > 0) {
    batch.offset = start + result[5]! - base
    batch.index = index + batchEntries
    batch.remaining = remaining - batchEntries
    batch.bodyCrc = result[6]! >>> 0
    batch.found = before + batchEntries
  }
  state.offset = start + result[0]! - base
  state.index = index + count
  state.remaining = remaining - count
  state.bodyCrc = result[3]! >>> 0
}
