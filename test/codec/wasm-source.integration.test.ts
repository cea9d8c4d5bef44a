import { expect, it } from 'vitest'
import { WASM_BASE64 } from '../../src/codec/bytes/wasm-binary.js'
import { runNode } from '../helpers/process.js'
import { projectRoot } from '../helpers/project.js'

// In this tier because it installs the compiler. That happens in a child, because Vitest resolves imports in advance.
it('has a WebAssembly codec that is up to date with wasm/codec.assemblyscript', async () => {
  const program = `
    import { compileCodec } from './wasm/build.mjs'
    console.log((await compileCodec()).toString('base64'))`
  const { output } = await runNode(['--input-type=module', '--eval', program], { cwd: projectRoot, timeoutMs: 110_000 })
  expect(output.trim().split('\n').at(-1)).toBe(WASM_BASE64)
})
