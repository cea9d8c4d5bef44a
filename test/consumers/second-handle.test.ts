import { expect, it } from 'vitest'
import { consume } from '../../src/streams/rxjs/consume.js'
import { turns, until, walError } from '../helpers/waiting.js'
import { fill, open } from './helpers.js'

it('drains the run of another handle', async () => {
  await using wal = (await open()).wal
  await fill(wal, 3)
  let calls = 0
  const running = wal.consumer('view').run(() => turns(50 * ++calls))
  await until(() => calls > 0)
  await wal.consumer('view').drain()
  expect(wal.consumers()).toMatchObject([{ state: 'idle', checkpointIndex: 3 }])
  await running
})

it('does not drain it in the cleanup of a run that never began', async () => {
  await using wal = (await open()).wal
  const handler = () => {}
  void wal.consumer('view').run(handler)
  const second = wal.consumer('view')
  await walError(second.run(handler), 'WAL_CONSUMER_ACTIVE')
  await second.drain()
  consume(wal, 'view', handler).subscribe().unsubscribe()
  await turns(20)
  expect(wal.consumers()).toMatchObject([{ state: 'running' }])
})
