import { NEVER } from 'rxjs'
import { expect, it } from 'vitest'
import { openLog } from '../helpers/open-log.js'

it('refuses a Subscription that is still open', async () => {
  await using wal = await openLog()
  await wal.append('a')
  const consumer = wal.consumer('sink')
  const running = consumer.run(async () => NEVER.subscribe(), { onError: 'skip' })
  await expect(Promise.race([running, consumer.waitForCaughtUp()])).rejects.toThrow(/open Subscription/)
  expect(consumer.checkpointIndex).toBe(0)
})
