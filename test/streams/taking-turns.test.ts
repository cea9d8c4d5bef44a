import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { expect, test } from 'vitest'
import type { Wal } from '../../src/core/types/log.js'
import { openLog } from '../helpers/open-log.js'
import { CAN_SHARE } from '../helpers/platform.js'
import { sharedFixture } from '../shared/helpers.js'

const ROWS = 200
const highWaterMark = 100_000

/** Pipes three synchronous sources at once. Each must have a share of the first half of the log. */
async function expectTurns(wal: Pick<Wal<string>, 'writable' | 'replay'>): Promise<void> {
  const names = ['a', 'b', 'c']
  await Promise.all(names.map(name => pipeline(Readable.from(Array(ROWS).fill(name.repeat(4000))), wal.writable())))
  const firstHalf = await wal.replay({ to: (names.length * ROWS) / 2 }).toArray()
  for (const name of names) expect(firstHalf.filter(({ data }) => data[0] === name).length).toBeGreaterThan(ROWS / 8)
}

test('streams that wait for room take turns', async () => {
  await using wal = await openLog(undefined, { highWaterMark })
  await expectTurns(wal)
})

test.runIf(CAN_SHARE)('streams that wait for room in a shared log take turns', async () => {
  await expectTurns((await sharedFixture().share({ highWaterMark })) as unknown as Wal<string>)
})
