import { firstValueFrom } from 'rxjs'
import { expect, test } from 'vitest'
import type { Wal } from '../../src/index.js'
import { observe } from '../../src/rxjs.js'
import { closeAfterEach, openLog } from '../helpers/open-log.js'
import { walError } from '../helpers/waiting.js'

const track = closeAfterEach()

const firstEntryOf: Record<string, (wal: Wal<string>, index: number) => Promise<unknown>> = {
  'replay()': async (wal, index) => (await wal.replay(index).next()).value,
  'tail()': async (wal, index) => (await wal.tail(index).next()).value,
  'readable()': (wal, index) => wal.readable(index).find(() => true),
  'observe()': (wal, index) => firstValueFrom(observe(wal, index)),
}

test.for(Object.entries(firstEntryOf))('%s takes an index as its start, and refuses 0', async ([, firstEntry]) => {
  const wal = track(await openLog())
  await wal.appendBatch(['a', 'b', 'c'])
  expect(await firstEntry(wal, 2)).toMatchObject({ index: 2, data: 'b' })
  await walError(firstEntry(wal, 0), 'WAL_INDEX_OUT_OF_RANGE')
})
