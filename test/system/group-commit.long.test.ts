/* Concurrent callers share their fsyncs, however they write. test/extensions/jetstream/group-commit counts the commits there. */
import { describe, expect, test } from 'vitest'
import type { Wal } from '../../src/common/types/log.js'
import { deferred } from '../../src/util/waiters.js'
import { openLog } from '../helpers/open-log.js'
import { CAN_SHARE } from '../helpers/platform.js'
import { sharedFixture } from '../helpers/shared/fixture.js'
import { OPERATIONS, waysToWrite, writeConcurrently } from '../helpers/ways-to-write.js'

/** A log that nobody asks to sync would show the same fault in its commits. */
function expectShared(wal: Wal<string>, hasRecords: boolean): void {
  const { syncs, commits } = wal.stats()
  expect(syncs).toBeLessThanOrEqual(OPERATIONS / 3)
  if (!hasRecords) expect(commits).toBeLessThanOrEqual(OPERATIONS / 3)
}

/** A producer record is a commit of its own, which separates the entries around it. They still share a write. */
const storesRecords = (name: string) => name === 'an empty batch' || name === 'deleteProducer()'

// The interval is so long that only the callers cause fsyncs.
describe.each(['always', { intervalMs: 600_000 }, 'never'] as const)('with sync: %j', sync => {
  test.each(waysToWrite('file'))('50 callers of %s share fsyncs', async (name, write) => {
    await using wal = await openLog(undefined, { sync })
    await writeConcurrently(wal, write)
    expectShared(wal, storesRecords(name))
  })
})

// A shared log has only the policy 'always'.
describe.runIf(CAN_SHARE)('in a shared log', () => {
  test.each(waysToWrite('shared'))('50 callers of %s share fsyncs', async (name, write) => {
    const { share } = sharedFixture()
    const owned = deferred<unknown>()
    await share({ onOwner: owned.resolve })
    await writeConcurrently((await share()) as unknown as Wal<string>, write)
    expectShared((await owned.promise) as Wal<string>, storesRecords(name))
  })
})
