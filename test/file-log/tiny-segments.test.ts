import { pipeline } from 'node:stream/promises'
import { describe, expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { json, openWal, type Wal, type WalOptions } from '../../src/index.js'
import { fakeLogger } from '../helpers/fake-logger.js'

type Options = Pick<WalOptions, 'retention' | 'rotation'>

/** Returns a function that opens the same log for one run, and resolves with the number of its warnings. */
function program(options: Options = {}) {
  const fileSystem = new SimulatedFileSystem()
  return async (work: (wal: Wal<string>) => Promise<unknown>): Promise<number> => {
    const { logger, lines } = fakeLogger()
    const wal = await openWal('/log', { encoding: json<string>(), fileSystem, logger, ...options })
    await work(wal)
    await wal.close()
    return lines.filter(({ level, message }) => level === 'warn' && message === 'the log has many tiny segments').length
  }
}

async function addSegments(wal: Wal<string>, count: number, data = 'x'): Promise<void> {
  for (let n = 0; n < count; n++) {
    await wal.append(data)
    await wal.rotate()
  }
}

describe('the warning about tiny segments', () => {
  const values = [...'ab'.repeat(60)]

  it.each<[string, Options, (wal: Wal<string>) => Promise<unknown>]>([
    ['rotate()', {}, wal => addSegments(wal, 120)],
    ['rotateBy', {}, wal => pipeline(values, wal.writable({ rotateBy: value => value }))],
    ['maxEntries', { rotation: { maxEntries: 1 } }, wal => Promise.all(values.map(value => wal.append(value)))],
  ])('is logged once if %s starts them', async (_, options, work) => {
    expect(await program(options)(work)).toBe(1)
  })

  it('counts the segments of earlier runs, and ends with the first large segment', async () => {
    const run = program()
    expect(await run(wal => addSegments(wal, 99))).toBe(0)
    expect(await run(wal => addSegments(wal, 1))).toBe(1)
    expect(await run(wal => addSegments(wal, 1, 'x'.repeat(200_000)))).toBe(1)
    expect(await run(wal => addSegments(wal, 1))).toBe(0)
  })

  it.each([{ maxBytes: 256 * 1024 }, { maxSegments: 7 }])(
    'reaches a scheduled job no later than the first deletion by %o',
    async retention => {
      const run = program({ retention })
      const file: string[] = []
      let firstIndex = 1
      async function record(wal: Wal<string>): Promise<void> {
        file.push('reading')
        await pipeline(file, wal.writable({ producer: { id: 'file' }, key: 'sensor', rotateBy: () => 'Monday' }))
        firstIndex = wal.firstIndex
      }
      while ((await run(record)) === 0) {
        expect(firstIndex).toBe(1)
        expect(file.length).toBeLessThan(20)
      }
    },
  )

  it.each<Options>([{}, { retention: { maxBytes: 256 * 1024 } }])(
    'is not logged for 1 KiB each, with %o',
    async options => {
      expect(await program(options)(wal => addSegments(wal, 120, 'x'.repeat(1024)))).toBe(0)
    },
  )
})
