import { expect, test } from 'vitest'
import { readHolds } from '../../src/file-backend/retention/stored-holds.js'
import { nodeFileSystem } from '../../src/file-system/node.js'
import { health, snapshotStore } from '../../src/index.js'
import { scanLog } from '../../src/rxjs.js'
import { consumerAt } from '../helpers/consumers/keep-held.js'
import { fill, realFixtures } from '../helpers/log-fixture.js'
import { walError } from '../helpers/waiting.js'
import { holdsTableSuite } from './holds-table-suite.js'

const createFixture = realFixtures()

holdsTableSuite(createFixture)

test('a full log names a view without a subscriber once, and advises subscribe()', async () => {
  const wal = await createFixture().open({ retention: { maxBytes: 1 << 18, holdForConsumers: ['total'] } })
  scanLog(wal, 'total', { initial: () => 0, evolve: count => count + 1 })
  async function fillUp(): Promise<void> {
    for (;;) await Promise.race([wal.append('x'.repeat(20_000)), new Promise(resolve => wal.once('pause', resolve))])
  }
  wal.setMaxListeners(100)

  expect(await walError(fillUp(), 'WAL_NO_SPACE')).toMatchObject({ heldBy: ["view 'total'"] })
  const reason = health(wal).reasons.join()
  expect(reason).toContain('call subscribe()')
  expect(reason).not.toMatch(/remove|delete/i)
})

test('the holds of a closed log can be read, the lowest first', async () => {
  const wal = await createFixture().open()
  await fill(wal, 5)
  await consumerAt(wal, 4)
  await snapshotStore(`${wal.directory}/snapshots/state`).save(wal, 2, 'state')
  await wal.close()
  expect(await readHolds(nodeFileSystem, wal.directory)).toMatchObject([
    { label: "snapshot store 'snapshots/state'", from: 3, pausesLog: true },
    { label: "consumer 'mirror'", from: 5, pausesLog: true },
  ])
})
