import { cpSync, readFileSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { firstValueFrom } from 'rxjs'
import { beforeEach, describe, expect, it, vi } from 'vitest'
import { verifyWal } from '../../src/extensions/admin/index.js'
import { directoryStore, restoreWal } from '../../src/extensions/ship/index.js'
import { aggregates, json, openWal } from '../../src/index.js'
import { scanLog } from '../../src/rxjs.js'
import { walrus } from '../helpers/cli/in-process.js'
import { fakeLogger } from '../helpers/fake-logger.js'
import { fromRoot } from '../helpers/project.js'
import { tempDirectory } from '../helpers/temp-directory.js'

/**
 * What release 0.2 (commit 118697fe4) added to the format: marks, facts, prototypes and two fields of a consumer's failure.
 * write-marks.mjs shows what the logs contain. Every later release must read them, so never regenerate them.
 */
const FOLDER = fromRoot('test', 'golden', 'format-0.2-marks')
const WRITTEN_AT = Number(readFileSync(join(FOLDER, 'written-at.json'), 'utf8'))

let root: string
beforeEach(() => {
  root = tempDirectory('golden')
  cpSync(FOLDER, root, { recursive: true })
  return () => {
    vi.useRealTimers()
    rmSync(root, { recursive: true })
  }
})

const open = (name: string, options = {}) =>
  openWal(join(root, name), {
    encoding: json<number>(),
    logger: fakeLogger().logger,
    ...options,
  })

describe('the files of release 0.2', () => {
  it.each(['listed', 'running', 'shipping', 'retrying', 'isolating', 'facts', 'facts-backup'])(
    'open with every entry of the log %s',
    async name => {
      {
        await using wal = await open(name)
        expect(await wal.replay().toArray()).toMatchObject([{ data: 1 }, { data: 2 }, { data: 3 }])
      }
      expect((await verifyWal(join(root, name))).findings).toEqual([])
    },
  )

  it.each(['listed', 'running'])('hold every entry for a %s consumer without a checkpoint', async name => {
    await using wal = await open(name)
    await expect(wal.truncateBefore(4)).rejects.toThrow("consumer 'mailer'")
    expect(wal.firstIndex).toBe(1)
  })

  it.each([
    { mark: 'is valid', hours: 0, firstIndex: 2 },
    { mark: 'has expired', hours: 2, firstIndex: 4 },
  ])('delete the entries before $firstIndex if the mark of a separate shipper $mark', async ({ hours, firstIndex }) => {
    vi.useFakeTimers({ toFake: ['Date'], now: WRITTEN_AT + hours * 3_600_000, shouldAdvanceTime: true })
    await using wal = await open('shipping')
    await wal.truncateBefore(4, { keepHeld: true })
    expect(wal.firstIndex).toBe(firstIndex)
  })

  it('keep the error of a consumer that was closed while it retried', async () => {
    await using wal = await open('retrying')
    expect(wal.consumers()).toMatchObject([{ name: 'mailer', state: 'idle', error: { message: 'refused' } }])
  })

  it('pass one entry per call to a consumer after "consumers isolate"', async () => {
    await using wal = await open('isolating')
    const calls: number[][] = []
    const consumer = wal.consumer('mailer')
    const running = consumer.run(entries => void calls.push(entries.map(({ data }) => data)))
    await Promise.race([running, consumer.waitForProcessed(3)])
    expect(calls).toEqual([[1], [2], [3]])
  })

  it.each(['facts', 'facts-backup', 'restored'])('remember the schema and the event store in %s', async name => {
    await restoreWal(directoryStore(join(root, 'facts-archive')), join(root, 'restored'))
    await expect(open(name, { retention: { maxBytes: 2 ** 30 } })).rejects.toThrow('is an event store')
    expect((await walrus(['append', join(root, name)], '4\n')).err).toContain('--ignore-schema')

    await using wal = await open(name)
    const sums = aggregates(wal, { initial: (): number => 0, evolve: (sum, n) => sum + n })
    expect(await sums.load('ann')).toMatchObject({ state: 6, version: 3 })
  })

  it('load a state with its prototype', async () => {
    await using wal = await open('prototypes')
    expect(wal.firstIndex).toBe(4)
    const total = await firstValueFrom(scanLog(wal, 'total', { initial: () => ({ sum: 0 }), evolve: total => total }))
    expect([{ ...total }, Object.getPrototypeOf(total)]).toEqual([{ sum: 6 }, { currency: 'EUR' }])
  })
})
