import { expect, test, vi } from 'vitest'
import { openLog } from '../helpers/open-log.js'
import { turns } from '../helpers/waiting.js'

test.each(['abort', 'truncate', 'close'])('%s ends streams in order, also if one destroys another', async cause => {
  await using wal = await openLog()
  await wal.appendBatch(['a', 'b'])
  const stopping = new AbortController()
  const streams = Array.from({ length: 6 }, () => wal.writable({ signal: stopping.signal }).on('error', () => {}))
  const order: number[] = []
  for (const [i, stream] of streams.entries()) {
    const destroy = stream.destroy.bind(stream)
    vi.spyOn(stream, 'destroy').mockImplementation(error => {
      if (!stream.destroyed) order.push(i)
      if (i === 0) streams[4]!.destroy()
      return destroy(error)
    })
  }
  streams[2]!.destroy()
  await turns(1)

  if (cause === 'abort') stopping.abort()
  else await (cause === 'close' ? wal.close() : wal.truncateAfter(1))
  await turns(1)
  expect(order).toEqual([2, 0, 4, 1, 3, 5])
})
