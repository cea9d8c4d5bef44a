import { rmSync } from 'node:fs'
import { describe, expect, it, onTestFinished } from 'vitest'
import { type BatchChunk, type ReplayOptions, type Wal, WalError } from '../../../src/index.js'
import { range } from '../../helpers/log-fixture.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { archiveBackend, fileBackend, memoryBackend } from './backends.js'
import { generatePrograms } from './program.js'
import { runPrograms } from './runner.js'

describe.each([
  ['memory', 20, memoryBackend],
  ['file', 4, fileBackend],
  ['archive', 4, archiveBackend],
])('%s backend', (_name, seeds, createBackend) => {
  it.each(range(1, seeds))('matches the model under random overlapping calls (seed %i)', async seed => {
    const root = tempDirectory('fuzz')
    onTestFinished(() => rmSync(root, { recursive: true, maxRetries: 3 }))
    await runPrograms(createBackend(root), generatePrograms(seed))
  })
})

/** Each returns methods that replace those of the log. `real` has the originals. */
const bugs: [name: string, failure: RegExp, inject: (real: Wal<string>) => Partial<Wal<string>>][] = [
  [
    'a batch that drops its headers',
    /headers/,
    real => ({
      appendBatch: ((data: string[], options?: object) =>
        real.appendBatch(data, { ...options, headers: {} })) as typeof real.appendBatch,
    }),
  ],
  [
    'an append that waits for a truncation instead of rejecting',
    /resolved, expected WAL_BACKPRESSURE|lastIndex is/,
    real => ({
      append: (data, options) =>
        real.append(data, options).catch(async error => {
          if (error.code !== 'WAL_BACKPRESSURE') throw error
          await real.drained()
          return real.append(data, options)
        }),
    }),
  ],
  [
    'a truncation that rejects earlier appends',
    /removed before its commit/,
    real => ({
      async append(data, options) {
        const index = await real.append(data, options)
        if (real.writableNeedDrain) throw new WalError('WAL_TRUNCATED', 'removed before its commit')
        return index
      },
    }),
  ],
  [
    'a range read that omits an entry',
    /deep-equal/,
    real => ({ getRange: async (from, to) => (await real.getRange(from, to)).slice(1) }),
  ],
  [
    "a reader from 'start' that omits the oldest entry",
    /skipped-entry/,
    real => ({
      replay: ((options: ReplayOptions<string> = {}) => {
        const isHit = options.from === 'start' && options.key === undefined && real.firstIndex <= real.committedIndex
        return real.replay(isHit ? { ...options, from: real.firstIndex + 1 } : options)
      }) as typeof real.replay,
    }),
  ],
  [
    'a stream that does not verify the stored sequence',
    /differs from the stored one/,
    real => ({
      writable(options) {
        const stream = real.writable(options)
        const end = stream.end.bind(stream)
        return Object.assign(stream, {
          end: (chunk?: BatchChunk<string>) =>
            end(chunk && { ...chunk, producer: { ...chunk.producer, verify: false } }),
        })
      },
    }),
  ],
  [
    'a sync() that does nothing',
    /not durable/,
    real => ({ sync: async () => void real.sync().catch(() => undefined) }),
  ],
]

it.each(bugs)('the fuzzer detects %s', async (_name, failure, inject) => {
  async function fuzz() {
    // The same seeds pass above without the bug.
    for (const seed of range(1, 20)) {
      const backend = memoryBackend()
      const { open } = backend
      backend.open = async options => {
        const wal = await open(options)
        const real = new Proxy(wal, {
          get(_, name) {
            const value = Reflect.get(Object.getPrototypeOf(wal), name, wal)
            return typeof value === 'function' ? value.bind(wal) : value
          },
        })
        return Object.assign(wal, inject(real))
      }
      await runPrograms(backend, generatePrograms(seed))
    }
  }
  await expect(fuzz()).rejects.toThrow(failure)
})
