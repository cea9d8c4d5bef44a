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
