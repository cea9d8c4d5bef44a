import { defaultSizes } from '../../core/tuning.js'
import { type Memory, viewMemory } from './memory.js'
import { KERNEL_BASE64 } from './wasm-binary.js'

/** What is used of the global that neither ES2023 nor the types of Node.js 20 declare. */
declare const WebAssembly: {
  Memory: new (limits: { initial: number; maximum: number }) => { readonly buffer: ArrayBuffer }
  Module: new (binary: Uint8Array) => object
  Instance: new (module: object, imports: object) => { readonly exports: object }
}

/** The checksum loops in WebAssembly, and the one memory they work in: all logs of a thread share both. */
export interface WasmCodec {
  crc(address: number, length: number, seed: number): number
  indexedCrc(address: number, length: number, seed: number, index: number): number
  bodyCrc(address: number, end: number): number
  seal(address: number, end: number, seed: number, index: number): void
  scan(
    address: number,
    end: number,
    base: number,
    seed: number,
    index: number,
    count: number,
    maxBytes: number,
    body: number,
    slots: number,
  ): number
  lines(
    address: number,
    end: number,
    base: number,
    seed: number,
    index: number,
    count: number,
    maxBytes: number,
    slots: number,
  ): number
  /** Whether text stands in a JSON string as it is, and is ASCII. The byte behind it is written. */
  isPlain(address: number, end: number): number
  putLine(
    address: number,
    data: number,
    length: number,
    seed: number,
    index: number,
    term: number,
    timestamp: number,
    flags: number,
  ): number
  timeRange(base: number, count: number, slots: number): void
  /** Whether no byte of [address, end) is above 127; 0 or 1. */
  isAscii(address: number, end: number): number
  /** Where `timeRange` leaves the least and the largest timestamp. */
  readonly times: Float64Array
  /** Where `scan` leaves what it found: stop, status, need, body CRC; slots, stop and body CRC of the last whole batch. */
  readonly result: Int32Array
  /** Room for what is to be scanned. */
  readonly stage: Memory
  /** Where `scan` writes slots, at most `maxSlots` of them. */
  readonly slots: Int32Array
  /** Scratch, at HEADS_AT: `scan` and `bodyCrc` gather the first 8 bytes of entries there, `lines` says where their data lie. */
  readonly heads: Int32Array
  /** The same memory, for whoever needs some within one call. */
  readonly scratch: Uint8Array
  /** Memory for commits, handed out once each. All of it begins at a page. */
  readonly arenas: Memory[]
  readonly bounce: Memory
}

/** Status words of `scan`. */
export const SCAN_DONE = 0
export const SCAN_MORE = 1
export const SCAN_BAD = 2

const ARENA_BYTES = defaultSizes.arenaBytes
const ARENAS = 10
const PAGE_BYTES = 65536
const RESULT_AT = 512
const SLOTS_AT = 16384
export const HEADS_AT = 32768
const HEADS_BYTES = 8 * 4096
const SLOTS_BYTES = 4 * defaultSizes.scanSlots
/** The first page holds the kernel's own: tables, results, slots, and behind them what `scan` gathers. */
const STAGE_AT = PAGE_BYTES
const STAGE_BYTES = defaultSizes.stageBytes
const ARENAS_AT = STAGE_AT + STAGE_BYTES
const BOUNCE_AT = ARENAS_AT + ARENAS * ARENA_BYTES
const BOUNCE_BYTES = defaultSizes.bounceBytes
/** The checksum loop loads a few bytes behind what it checks. */
const BEHIND_BYTES = 8
const PAGES = Math.ceil((BOUNCE_AT + BOUNCE_BYTES + BEHIND_BYTES) / PAGE_BYTES)

/**
 * The kernel; undefined where a WebAssembly memory cannot be had (each reserves gigabytes of address space, which a limit on
 * virtual memory forbids), or a machine has no vector instructions. Everything then works by the loops in JavaScript, several
 * times slower.
 */
export const wasmCodec: WasmCodec | undefined = instantiate()

type Views = 'times' | 'result' | 'stage' | 'slots' | 'heads' | 'scratch' | 'arenas' | 'bounce'
type Exports = Omit<WasmCodec, Views> & { init(): void }

function instantiate(): WasmCodec | undefined {
  let memory: { readonly buffer: ArrayBuffer }
  let module: object
  try {
    memory = new WebAssembly.Memory({ initial: PAGES, maximum: PAGES })
    // Not compressed: Node.js aborts the process where a worker is terminated while it makes something of zlib's.
    module = new WebAssembly.Module(Buffer.from(KERNEL_BASE64, 'base64'))
  } catch {
    return undefined
  }
  const { exports } = new WebAssembly.Instance(module, { env: { memory } })
  const { init, ...functions } = exports as unknown as Exports
  init()
  const { buffer } = memory
  return {
    ...functions,
    times: new Float64Array(buffer, RESULT_AT + 32, 2),
    result: new Int32Array(buffer, RESULT_AT, 7),
    stage: viewMemory(Buffer.from(buffer, STAGE_AT, STAGE_BYTES), STAGE_AT),
    slots: new Int32Array(buffer, SLOTS_AT, SLOTS_BYTES / 4),
    heads: new Int32Array(buffer, HEADS_AT, HEADS_BYTES / 4),
    scratch: new Uint8Array(buffer, HEADS_AT, HEADS_BYTES),
    arenas: Array.from({ length: ARENAS }, (_, i) => {
      const address = ARENAS_AT + i * ARENA_BYTES
      return viewMemory(Buffer.from(buffer, address, ARENA_BYTES), address)
    }),
    bounce: viewMemory(Buffer.from(buffer, BOUNCE_AT, BOUNCE_BYTES), BOUNCE_AT),
  }
}
