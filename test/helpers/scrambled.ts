import type { Encoding } from '../../src/index.js'

const flip = (bytes: Uint8Array) => Buffer.from(bytes.map(byte => byte ^ 0xff))

/** Stands in for an encoding that encrypts: no text of a value appears in its bytes. */
export function scrambled<In, Out>(inner: Encoding<In, Out>): Encoding<In, Out> {
  return {
    name: `${inner.name}+scrambled`,
    encode: data => flip(inner.encode(data)),
    decode: bytes => inner.decode(flip(bytes)),
  }
}
