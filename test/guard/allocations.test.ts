import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { beforeAll, expect, it } from 'vitest'
import { runNode } from '../helpers/process.js'
import { assertBuildIsFresh, fromRoot } from '../helpers/project.js'
import { tempDirectory } from '../helpers/temp-directory.js'

interface Allocation {
  heap: number
  buffers: number
  collections: number
}

/** Young generation size in MB. Exceeds what one run allocates. */
const SEMI_SPACE_MIB = 256

/** Bytes that may be allocated per entry: about 1.5 times the values measured on Node.js 20. */
const LIMITS: Record<string, { heap: number; buffers: number }> = {
  // Usually 3, but V8 sometimes boxes one number per call (16 bytes). The smallest object takes 24.
  submit: { heap: 20, buffers: 20 },
  append: { heap: 660, buffers: 20 },
  appendAlone: { heap: 14_500, buffers: 400 },
  appendBatch: { heap: 250, buffers: 55 },
  chunks: { heap: 320, buffers: 530 },
  replay: { heap: 760, buffers: 530 },
  getSync: { heap: 650, buffers: 390 },
}

beforeAll(assertBuildIsFresh)

it('common calls stay within their allocation limits, and append() creates one promise', async () => {
  const directory = tempDirectory('allocations')
  try {
    // Compile synchronously, or a busy machine would measure unoptimized code.
    const flags = [
      '--expose-gc',
      '--no-concurrent-recompilation',
      `--min-semi-space-size=${SEMI_SPACE_MIB}`,
      `--max-semi-space-size=${SEMI_SPACE_MIB}`,
    ]
    const program = [fromRoot('test/guard/allocations.mjs'), fromRoot('dist/index.js'), join(directory, 'log')]
    const { ended, output } = await runNode([...flags, ...program], { cwd: directory, timeoutMs: 60_000 })
    expect(ended, output).toBe(0)
    const { promises, ...results } = JSON.parse(output) as Record<string, Allocation> & { promises: number }
    expect(promises).toBeLessThanOrEqual(1)
    expect(Object.keys(results).sort()).toEqual(Object.keys(LIMITS).sort())
    for (const [call, { heap, buffers, collections }] of Object.entries<Allocation>(results)) {
      // A collection during the run would hide allocations.
      expect(collections, call).toBe(0)
      expect(heap, `${call}: bytes on the heap; ${output}`).toBeLessThan(LIMITS[call]!.heap)
      expect(buffers, `${call}: bytes in buffers; ${output}`).toBeLessThan(LIMITS[call]!.buffers)
    }
  } finally {
    rmSync(directory, { recursive: true })
  }
})
