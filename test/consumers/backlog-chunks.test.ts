import { rmSync } from 'node:fs'
import { expect, it, onTestFinished } from 'vitest'
import { openWal, text } from '../../src/index.js'
import { tempDirectory } from '../helpers/temp-directory.js'

const ENTRY_BYTES = 1000
const CHUNK_MAX_BYTES = 1_000_000

it('fills the chunks of a backlog on disk up to chunkMaxBytes', async () => {
  const directory = tempDirectory('backlog')
  onTestFinished(() => rmSync(directory, { recursive: true, force: true }))

  const writer = await openWal(directory, { encoding: text() })
  const batch = Array.from({ length: 10 }, () => 'x'.repeat(ENTRY_BYTES))
  await Promise.all(Array.from({ length: 400 }, () => writer.appendBatch(batch)))
  await writer.close()

  const wal = await openWal(directory, { encoding: text() })
  const consumer = wal.consumer('uplink')
  const chunks: number[][] = []
  const running = consumer.run(entries => void chunks.push(entries.map(({ index }) => index)), {
    chunkMaxBytes: CHUNK_MAX_BYTES,
  })
  await consumer.waitForCaughtUp()
  await consumer.drain()
  await running
  await wal.close()

  expect(chunks.flat()).toEqual(Array.from({ length: 4000 }, (_, n) => n + 1))
  const largestBytes = ENTRY_BYTES * Math.max(...chunks.map(chunk => chunk.length))
  expect(largestBytes).toBeGreaterThan(0.9 * CHUNK_MAX_BYTES)
  expect(largestBytes).toBeLessThanOrEqual(CHUNK_MAX_BYTES)
})
