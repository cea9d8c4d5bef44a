import { expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { openLog } from '../../helpers/open-log.js'

it('recovers an NDJSON log whose last durable commit is longer than a page', async () => {
  const fs = new SimulatedFileSystem()
  const wal = await openLog(fs, { format: 'ndjson' })
  for (const letter of ['a', 'b', 'c']) await wal.append(letter.repeat(6000))
  const reopened = await openLog(fs.crash({ seed: 1 }))
  const read: string[] = []
  for await (const { data } of reopened.replay()) read.push(data[0]!)
  expect(read).toEqual(['a', 'b', 'c'])
})
