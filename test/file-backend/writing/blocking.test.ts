import { createHook } from 'node:async_hooks'
import { rmSync } from 'node:fs'
import { describe, expect, it, onTestFinished } from 'vitest'
import { collectEntries } from '../../helpers/log-fixture.js'
import { type LogOptions, openLog } from '../../helpers/open-log.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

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

  it('the event loop runs between two blocking commits', async () => {
    const wal = await opened({ blocking: true, dsync })
    for (let i = 0; i < APPENDS; i++) {
      let hasRun = false
      setImmediate(() => (hasRun = true))
      await wal.append('next')
      expect(hasRun).toBe(true)
    }
  })
})
