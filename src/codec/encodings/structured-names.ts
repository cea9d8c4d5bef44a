/* structured() stores the output of v8.serialize(), which Bun implements with another format. Each has its own name. */

const V8_NAME = 'structured'
const BUN_NAME = 'structured-bun'

/** V8's format starts with this tag. Bun's starts with its version, as a little-endian u32. */
const V8_VERSION_TAG = 0xff
/** Bun 1.5 puts this first if the value contains a Buffer. It starts with V8's tag, but Node.js cannot read it. */
const BUN_ENVELOPE = '\xffBUN'

export const OTHER_RUNTIME =
  'structured() stores the format of the runtime, and that of Bun differs from that of Node.js and Deno. Use the runtime that wrote the data. To be able to switch, store it with json()'

export function nameOfFormat(serialized: Buffer): string {
  const hasEnvelope = serialized.toString('latin1', 0, BUN_ENVELOPE.length) === BUN_ENVELOPE
  return serialized[0] === V8_VERSION_TAG && !hasEnvelope ? V8_NAME : BUN_NAME
}

export function isStructured(name: string): boolean {
  return name === V8_NAME || name === BUN_NAME
}

/** Returns the advice for two names that differ, if the runtime is the reason. */
export function runtimeAdvice(stored: string, own: string): string | undefined {
  return isStructured(stored) && isStructured(own) ? OTHER_RUNTIME : undefined
}
