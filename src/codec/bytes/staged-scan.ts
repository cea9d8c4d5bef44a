import { sizes } from '../../core/tuning.js'
import { noteTime, type ScanNotes, type ScanState, type Window } from './memory.js'
import { wasmCodec } from './wasm.js'

/* What a scan of binary content by the kernel needs around it. */

/** Copies what is to be scanned to where the kernel sees it; false where it has to be done without. */
export function stage(window: Window, from: number, available: number): boolean {
  if (wasmCodec === undefined || window.length > sizes.stageBytes) return false
  const { start, bytes } = window
  if (bytes === wasmCodec.stage.bytes) return true
  wasmCodec.stage.bytes.set(bytes.subarray(from - start, Math.max(from, available) - start), from - start)
  return true
}

interface KernelRun {
  base: number
  /** Offset in the file of what lies at `base`. */
  start: number
  count: number
  /** How many entries had been found before this run. */
  before: number
}

/** Notes the times of the entries that the kernel has just found. */
export function noteTimes(notes: ScanNotes, base: number, count: number): void {
  const { slots, times } = wasmCodec!
  if (count === 0) return
  wasmCodec!.timeRange(base, count, slots.byteOffset)
  noteTime(notes, times[0]!)
  noteTime(notes, times[1]!)
}

/** Moves the state to where the kernel stopped. */
export function noteProgress(state: ScanState, result: Int32Array, { base, start, count, before }: KernelRun): void {
  const { batch, remaining, index } = state
  const wholeBatches = result[4]!
  if (wholeBatches > 0) {
    batch.offset = start + result[5]! - base
    batch.index = index + wholeBatches
    batch.remaining = remaining - wholeBatches
    batch.bodyCrc = result[6]! >>> 0
    batch.found = before + wholeBatches
  }
  state.offset = start + result[0]! - base
  state.index = index + count
  state.remaining = remaining - count
  state.bodyCrc = result[3]! >>> 0
}
