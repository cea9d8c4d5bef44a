import { expect, it } from 'vitest'
import { startProgram } from '../helpers/program.js'
import { replaceOnce } from '../helpers/replace.js'
import { sample, writeProgram } from './programs.js'

/** Fills the log behind a hold, and releases it only after both calls have found the log full. */
const DRIVER = `
  const hold = wal.consumer('hold')
  const paused = new Promise(resolve => wal.once('pause', resolve))
  while (wal.status !== 'paused') await Promise.race([wal.append('x'.repeat(8000)), paused])

  const results = Promise.all([storeMessage('order-1', 'tea'), storeAt(1, 'jam')])
  await hold.close()
  console.log(...(await results), await storeMessage('order-1', 'tea'), await storeAt(1, 'jam'))
  await wal.close()
`

it('stores each record once in a log that was full, with the sample of "Acknowledging a source"', async () => {
  const code = sample('guides/exactly-once-ingestion.md', 'storeMessage').split('// Usage')[0]!
  const bounded = replaceOnce(code, 'encoding:', 'retention: { maxBytes: 256 * 1024 }, encoding:')
  const program = startProgram(writeProgram(bounded + DRIVER), 'main.mjs')

  expect(await program.ended, program.stderr).toBe(0)
  expect(program.stdout).toBe('stored stored duplicate duplicate\n')
})
