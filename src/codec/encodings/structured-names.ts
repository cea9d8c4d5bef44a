/* structured() stores the output of v8.serialize(), which Bun implements with another format. Each has its own name. */

export const V8_NAME = 'structured'
export const BUN_NAME = 'structured-bun'

/** V8's format starts with this tag. Bun's starts with its version, as a little-endian u32. */
const V8_VERSION_TAG = 0xff

export const OTHER_RUNTIME =
  'structured() stores the format of the runtime, and that of Bun differs from that of Node.js and Deno. Use the runtime that wrote the data. To be able to switch, store it with json()'

export function nameOfFormat(serialized: Uint8Array): string {
  return serialized[0] === V8_VERSION_TAG ? V8_NAME : BUN_NAME
}

export function isStructured(name: string): boolean {
  return name === V8_NAME || name === BUN_NAME
}

/** Returns the advice for two names that differ, if the runtime is the reason. */
export function runtimeAdvice(stored: string, own: string): string | undefined {
  return isStructured(stored) && isStructured(own) ? OTHER_RUNTIME : undefined
}

/** Whether data named `stored` is that of the encoding `own`, from when Bun's format was still named like V8's. */
export function hasEarlierName(stored: string, own: string, payload: Buffer): boolean {
  return stored === V8_NAME && own === BUN_NAME && payload.length >= 4 && payload.readUInt32LE(0) < V8_VERSION_TAG
}
