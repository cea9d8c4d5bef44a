import { createHook } from 'node:async_hooks'
import { rmSync } from 'node:fs'
import { describe, expect, it, onTestFinished } from 'vitest'
import { openMemoryWal } from '../../../src/extensions/testing/index.js'
import { followWal } from '../../../src/index.js'
import { collectEntries } from '../../helpers/log-fixture.js'
import { type LogOptions, openLog } from '../../helpers/open-log.js'
import { CAN_SHARE } from '../../helpers/platform.js'
import { sharedFixture } from '../../helpers/shared/fixture.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { turns, walError } from '../../helpers/waiting.js'

const APPENDS = 50

async function opened(options: LogOptions & { encoding?: undefined }) {
  const directory = tempDirectory('blocking')
  const wal = await openLog(directory, options)
  onTestFinished(() => wal.close().finally(() => rmSync(directory, { recursive: true })))
  await wal.append('first')
  return wal
}

async function countPoolCalls(run: () => Promise<void>): Promise<number> {
  let calls = 0
  const hook = createHook({ init: (_, type) => void (calls += Number(type === 'FSREQCALLBACK')) }).enable()
  await run().finally(() => hook.disable())
  return calls
}

describe.each([true, false])('with dsync: %s', dsync => {
  it.each([true, false])('blocking: %s decides whether commits use the thread pool', async blocking => {
    const wal = await opened({ blocking, dsync })
    const calls = await countPoolCalls(async () => {
      for (let i = 0; i < APPENDS; i++) await wal.append('next')
    })
    expect(calls >= APPENDS).toBe(!blocking)
    expect(wal.durableIndex).toBe(APPENDS + 1)
    expect(await collectEntries(wal.replay())).toHaveLength(APPENDS + 1)
  })

  it('blocking appends of one iteration share a commit', async () => {
    const wal = await opened({ blocking: true, dsync })
    const { commits } = wal.stats()
    await Promise.all(Array.from({ length: APPENDS }, () => wal.append('next')))
    expect(wal.stats().commits).toBe(commits + 1)
  })

  // A large entry closes its commit at once, so two callers never leave the queue empty.
  it.each([1, 1 << 20])('the event loop runs between blocking commits of %i bytes', async bytes => {
    const wal = await opened({ blocking: true, dsync })
    const caller = async (delay: number) => {
      await turns(delay)
      for (let i = 0; i < 10; i++) await wal.append('x'.repeat(bytes))
    }
    const appending = Promise.all([caller(0), caller(1)])
    for (let seen = 1; seen <= 20; seen = wal.committedIndex) {
      await turns(1)
      expect(wal.committedIndex - seen).toBeLessThanOrEqual(2)
    }
    await appending
  })
})

it.runIf(CAN_SHARE)('the owner of a shared log commits on its own thread', async () => {
  const shared = await sharedFixture().share({ blocking: true })
  await shared.append('first')
  const calls = await countPoolCalls(async () => {
    for (let i = 0; i < APPENDS; i++) await shared.append('next')
  })
  expect(calls).toBeLessThan(APPENDS)
})

it.each<[string, (options: object) => Promise<unknown>]>([
  ['a simulated disk', options => openLog(undefined, options)],
  ['openMemoryWal()', options => openMemoryWal(options)],
  ['followWal()', options => followWal('/log', options)],
])('%s refuses the option', async (_, open) => {
  await walError(open({ blocking: true }), 'WAL_INVALID_OPTION')
})
