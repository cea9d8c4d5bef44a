import { expect, it } from 'vitest'
import { WASM_BASE64 } from '../../src/codec/bytes/wasm-binary.js'
import { compileCodec } from '../../wasm/build.mjs'

// In this tier because it installs the compiler.
it('has a WebAssembly codec that is up to date with wasm/codec.assemblyscript', async () => {
  expect(Buffer.from(WASM_BASE64, 'base64').equals(await compileCodec())).toBe(true)
})
