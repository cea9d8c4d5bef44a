import { expect, it } from 'vitest'
import { open } from './helpers.js'

it.each([{ chunkMaxEntries: 1 }, { concurrency: 4 }])(
  'lets timers run between calls that block (%j)',
  async options => {
    const { wal } = await open()
    await wal.appendBatch(Array(40).fill('entry'))
    const consumer = wal.consumer('view')
    let calls = 0
    const running = consumer.run(() => {
      if (++calls === 1) setTimeout(() => void consumer.drain())
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 5)
    }, options)
    await running
    expect(calls).toBeLessThan(20)
    await wal.close()
  },
)
