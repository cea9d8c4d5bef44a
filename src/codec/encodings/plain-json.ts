/*
 * Recognizes everyday JSON without building its value, which is many times faster than JSON.parse().
 *
 * Plain JSON is an object or array on one line. That leaves out whatever is rare: indentation, deep nesting and very long
 * texts, and everything in a process without WebAssembly. Callers pass such text to JSON.parse(), so leaving out more is
 * always safe. Accepting more is not. The tests compare `checkJson` of wasm/codec.assemblyscript with JSON.parse().
 */
import { JSON_BYTES, wasmCodec } from '../bytes/wasm.js'

/** By the result of `checkJson`. A long number is valid, but JSON.parse() may round it. */
const VERDICTS = ['other', 'plain', 'has-long-number'] as const

/** Judges a range of the bytes that it was created for. */
export type JsonChecker = (from: number, to: number) => (typeof VERDICTS)[number]

/** Counts the copies into WebAssembly memory, so that a checker notices if user code has caused another. */
let copies = 0

/** Copies a range to the start of `wasmCodec.json`. It must fit. */
export function stageJson(bytes: Buffer, from: number, to: number): void {
  const staged = wasmCodec!.json.bytes
  staged[bytes.copy(staged, 0, from, to)] = 0
  copies++
}

/** `bytes` must be valid UTF-8, and must not change. Adjacent ranges share one copy. */
export function jsonChecker(bytes: Buffer): JsonChecker {
  let [start, end, copy] = [0, 0, -1]
  return (from, to) => {
    if (wasmCodec === undefined) return 'other'
    if (to - from > JSON_BYTES) return checkLongJson(bytes.subarray(from, to))
    if (copy !== copies || from < start || to > end) {
      start = from
      end = Math.min(bytes.length, from + JSON_BYTES)
      stageJson(bytes, start, end)
      copy = copies
    }
    const base = wasmCodec.json.address - start
    return VERDICTS[wasmCodec.checkJson(base + from, base + to)]!
  }
}

/** Borrows the larger buffer of scans. Every blocking read overwrites it too, so nothing keeps data in it. */
function checkLongJson(text: Buffer): ReturnType<JsonChecker> {
  const { bytes: staged, address } = wasmCodec!.stage
  if (text.length >= staged.length) return 'other'
  staged[text.copy(staged)] = 0
  return VERDICTS[wasmCodec!.checkJson(address, address + text.length)]!
}

/** Whether the text is plain JSON, with any numbers. False means that the caller has to ask JSON.parse(). */
export function isPlainJson(text: string): boolean {
  if (wasmCodec === undefined || text.length > JSON_BYTES) return false
  const { bytes, address } = wasmCodec.json
  const length = bytes.write(text)
  bytes[length] = 0
  copies++
  return wasmCodec.checkJson(address, address + length) !== 0
}
