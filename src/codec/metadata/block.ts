import { crc32, crc32OfAll } from '../bytes/crc32.js'

/**
 * The envelope of every fixed-size block: segment headers and the slots of manifest, watermark and checkpoint files.
 *
 * ```
 *  0        8         12           16             20    24        32                 end
 *  | magic  | version | compatible | incompatible | crc | zeros   | payload ...       |
 *  | 8 ASCII| u32     | u32        | u32          | u32 | 8 bytes |                   |
 * ```
 *
 * Little endian. `crc` covers the rest of the block. A reader ignores unknown `compatible` bits and rejects unknown
 * `incompatible` bits. None is defined yet. The envelope is the same in every version, so a newer block is never
 * mistaken for corruption.
 */
const MAGIC_BYTES = 8
const VERSION_OFFSET = MAGIC_BYTES
const COMPATIBLE_OFFSET = VERSION_OFFSET + 4
const INCOMPATIBLE_OFFSET = COMPATIBLE_OFFSET + 4
const CRC_OFFSET = INCOMPATIBLE_OFFSET + 4
const RESERVED_OFFSET = CRC_OFFSET + 4
const RESERVED_BYTES = 8

export const BLOCK_PAYLOAD_OFFSET = RESERVED_OFFSET + RESERVED_BYTES

/** Version of every block type except segment headers. */
const BLOCK_VERSION = 1

export type BlockState =
  | { kind: 'ok'; version: number }
  /** All zeros: never written. */
  | { kind: 'blank' }
  /** Wrong magic or checksum. */
  | { kind: 'corrupt' }
  /** Intact, but has a newer version or an unknown incompatible feature. */
  | { kind: 'unsupported'; version: number; incompatible: number }

/** Envelope fields that differ from the defaults. */
export interface BlockFeatures {
  version?: number
  compatible?: number
  incompatible?: number
}

/** Writes the envelope around the payload at BLOCK_PAYLOAD_OFFSET. `magic` is eight ASCII characters. */
export function finishBlock(block: Uint8Array, magic: string, features: BlockFeatures = {}): void {
  if (magic.length !== MAGIC_BYTES)
    throw new TypeError(`A block magic must have ${MAGIC_BYTES} characters, got '${magic}'`)
  for (let i = 0; i < MAGIC_BYTES; i++) block[i] = magic.charCodeAt(i)
  const view = viewOf(block)
  view.setUint32(VERSION_OFFSET, features.version ?? BLOCK_VERSION, true)
  view.setUint32(COMPATIBLE_OFFSET, features.compatible ?? 0, true)
  view.setUint32(INCOMPATIBLE_OFFSET, features.incompatible ?? 0, true)
  block.fill(0, RESERVED_OFFSET, BLOCK_PAYLOAD_OFFSET)
  view.setUint32(CRC_OFFSET, blockCrc(block), true)
}

/** Validates a block. Its payload may be read only if the result is 'ok'. */
export function openBlock(block: Uint8Array, magic: string, highestVersion = BLOCK_VERSION): BlockState {
  if (block.every(byte => byte === 0)) return { kind: 'blank' }
  if (block.length < BLOCK_PAYLOAD_OFFSET || !hasMagic(block, magic)) return { kind: 'corrupt' }
  const view = viewOf(block)
  if (view.getUint32(CRC_OFFSET, true) !== blockCrc(block)) return { kind: 'corrupt' }
  const version = view.getUint32(VERSION_OFFSET, true)
  const incompatible = view.getUint32(INCOMPATIBLE_OFFSET, true)
  if (version > highestVersion || incompatible !== 0) {
    return { kind: 'unsupported', version, incompatible }
  }
  return version === 0 ? { kind: 'corrupt' } : { kind: 'ok', version }
}

function hasMagic(block: Uint8Array, magic: string): boolean {
  for (let i = 0; i < MAGIC_BYTES; i++) if (block[i] !== magic.charCodeAt(i)) return false
  return true
}

/** Copying a 4 KiB block under existing views is cheaper than creating two views per block. */
const page = new Uint8Array(4096)
const beforeCrc = page.subarray(0, CRC_OFFSET)
const afterCrc = page.subarray(RESERVED_OFFSET)

function blockCrc(block: Uint8Array): number {
  if (block.length !== page.length) return crc32(block, RESERVED_OFFSET, block.length, crc32(block, 0, CRC_OFFSET))
  page.set(block)
  return crc32OfAll(afterCrc, crc32OfAll(beforeCrc))
}

function viewOf(block: Uint8Array): DataView {
  return new DataView(block.buffer, block.byteOffset, block.byteLength)
}
