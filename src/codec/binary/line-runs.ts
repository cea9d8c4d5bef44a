/*
 * Serializes consecutive entries of plain JSON in WebAssembly, without an object or a call into Node.js for each. Any other
 * entry is left to entryLine(), which emits the same bytes and is the only route that reports errors.
 */
import { isUtf8 } from 'node:buffer'
import type { Entry } from '../../common/types/entries.js'
import { JSON_BYTES, type WasmCodec, wasmCodec } from '../bytes/wasm.js'
import { stageJson } from '../encodings/plain-json.js'
import { EntryRef } from './entry-ref.js'

/*
 * The use of `wasmCodec.json`, which has 4 * JSON_BYTES:
 *
 *   | staged entries, up to JSON_BYTES | zero byte | id suffix | output |
 *
 * A run ends with the line that reaches JSON_BYTES. That line exceeds its staged entry by less than 500 bytes.
 */
const SUFFIX_AT = JSON_BYTES + 16
const MAX_SUFFIX_BYTES = 64
const OUTPUT_AT = SUFFIX_AT + MAX_SUFFIX_BYTES

/** The finished lines or events of `count` entries with consecutive indexes. */
export class LineRun {
  readonly count: number
  /**
   * Not a Buffer, although it becomes one. Without garbage on the heap, no minor GC frees the Buffers that a stream has
   * emitted, and V8 starts a major one for every 64 MB of them. With a heap of 130 MB, that cost more than runs save.
   */
  readonly text: string

  constructor(count: number, text: string) {
    this.count = count
    this.text = text
  }
}

/** The range of a window that is at the start of `wasmCodec.json`. */
interface Staged {
  readonly window: EntryRef['window']
  readonly start: number
  readonly end: number
}

/**
 * Returns the runs of a slice, by the offset of their first entry. If `idSuffix` is not empty, each line becomes a
 * Server-Sent Event whose id is its index and that suffix.
 *
 * All runs are made at once, because decoding an entry between two of them would overwrite the staged bytes.
 */
export function findLineRuns(stored: readonly Entry<Buffer>[], idSuffix: string): Map<number, LineRun> {
  const runs = new Map<number, LineRun>()
  if (wasmCodec === undefined) return runs

  const suffixBytes = wasmCodec.json.bytes.write(idSuffix, SUFFIX_AT, MAX_SUFFIX_BYTES)
  let staged: Staged | undefined
  for (let offset = 0; offset < stored.length; ) {
    const first = stored[offset]!
    if (!(first instanceof EntryRef) || first.dataEnd - first.position > JSON_BYTES) {
      offset++
      continue
    }

    if (staged === undefined || !isStaged(first, staged)) staged = stageFrom(first, stored.at(-1)!)
    const { count, lines } = writeLines(wasmCodec, stored, offset, staged, suffixBytes)
    if (count > 0 && isUtf8(lines)) runs.set(offset, new LineRun(count, lines.toString()))
    offset += Math.max(count, 1)
  }
  return runs
}

function stageFrom({ window, position: start }: EntryRef, last: Entry<Buffer>): Staged {
  const sliceEnd = last instanceof EntryRef && last.window === window ? last.dataEnd : window.length
  const end = Math.min(start + JSON_BYTES, sliceEnd)
  stageJson(window.bytes, start, end)
  return { window, start, end }
}

function isStaged(ref: EntryRef, staged: Staged): boolean {
  return ref.window === staged.window && ref.position >= staged.start && ref.dataEnd <= staged.end
}

/** Stops before an entry that is not staged, or that `writeLine` declines. The next call overwrites `lines`. */
function writeLines(
  { writeLine, json }: WasmCodec,
  stored: readonly Entry<Buffer>[],
  offset: number,
  staged: Staged,
  suffixBytes: number,
): { count: number; lines: Buffer } {
  const window = json.address - staged.start
  const suffix = json.address + SUFFIX_AT
  const output = json.address + OUTPUT_AT
  let end = output
  let count = 0
  for (; offset + count < stored.length && end - output < JSON_BYTES; count++) {
    const ref = stored[offset + count]!
    if (!(ref instanceof EntryRef && isStaged(ref, staged))) break
    const lineEnd = writeLine(window + ref.position, window + ref.dataAt, ref.index, suffix, suffix + suffixBytes, end)
    if (lineEnd === end) break
    end = lineEnd
  }
  return { count, lines: json.bytes.subarray(OUTPUT_AT, end - json.address) }
}
