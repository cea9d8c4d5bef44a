type BufferViewClass = new (buffer: ArrayBufferLike, byteOffset: number, length: number) => Buffer

/**
 * A Buffer over part of an ArrayBuffer: what `subarray` gives, in a third of its time. Node names the class that its own views are made
 * with as the species of Buffer; where that is not so, `Buffer.from` makes them.
 */
export const BufferView: BufferViewClass = findViewClass()

function findViewClass(): BufferViewClass {
  const species = (Buffer as unknown as { [Symbol.species]?: BufferViewClass })[Symbol.species]
  // The constructor of Buffer itself is deprecated, and warns.
  if (species !== undefined && species !== (Buffer as unknown) && species.prototype === Buffer.prototype) return species
  return function viewOf(buffer: ArrayBufferLike, byteOffset: number, length: number): Buffer {
    return Buffer.from(buffer as ArrayBuffer, byteOffset, length)
  } as unknown as BufferViewClass
}

/** Where the bytes of a Buffer lie: asked of it for each view, it costs as much as the view. */
export interface BufferLocation {
  buffer: ArrayBufferLike
  byteOffset: number
}

export function locationOf({ buffer, byteOffset }: Buffer): BufferLocation {
  return { buffer, byteOffset }
}

const WASM_PAGE_BYTES = 1 << 16

/** TypeScript declares this one for browsers only. */
declare const WebAssembly: { Memory: new (size: { initial: number; maximum: number }) => { buffer: ArrayBuffer } }

/**
 * Memory that begins at a page, as direct I/O wants it: that of a WebAssembly instance does, and of a Buffer nobody knows. Throws where the
 * process may not have the address space that each such memory reserves.
 */
export function alignedBuffer(bytes: number): Buffer {
  const pages = Math.ceil(bytes / WASM_PAGE_BYTES)
  return Buffer.from(new WebAssembly.Memory({ initial: pages, maximum: pages }).buffer)
}
