// Runs the ingestion guide's recipe for a file that only grows.
import { appendFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { json, openWal } from '../../src/index.js'
import { runNode } from '../helpers/process.js'
import { sample, writeProgram } from './programs.js'

const DRIVER = `
  const mode = process.argv[2]
  if (mode === 'kill') wal.on('commit', () => process.kill(process.pid, 'SIGKILL'))
  const run = () => pipeline(newLines('feed', 'id'), wal.writable({ input: 'batch' }))
  await (mode === 'overlap' ? Promise.any([run(), run()]) : run())
`

function createImporter() {
  const [recipe] = sample('guides/exactly-once-ingestion.md', 'function* newLines').split('// Usage')
  // Node.js 20 lacks `await using`.
  const cwd = writeProgram(`${recipe!.replace('await using', 'const')}${DRIVER}await wal.close()`)
  return {
    feed: join(cwd, 'feed'),
    run: (mode = '') => runNode(['main.mjs', mode], { cwd, timeoutMs: 100_000 }),
    async stored() {
      await using wal = await openWal(join(cwd, 'growing'), { encoding: json() })
      return (await wal.replay().toArray()).map(({ data }) => data)
    },
  }
}

it('stores each line once through a kill, a half-written line and overlapping runs', { timeout: 120_000 }, async () => {
  const { feed, run, stored } = createImporter()
  const records = Array.from({ length: 6000 }, (_, n) => ({ n, text: 'é👍'.repeat(n % 30) }))
  const endings = ['\n', '\r\n', '\n\n']
  const bytes = Buffer.from(`\ufeff${records.map((record, i) => JSON.stringify(record) + endings[i % 3]).join('')}`)
  const withinCharacter = bytes.indexOf('👍', bytes.length >> 1) + 1

  writeFileSync(feed, bytes.subarray(0, withinCharacter))
  expect((await run('kill')).ended).not.toBe(0)
  expect(await run()).toEqual({ ended: 0, output: '' })
  appendFileSync(feed, bytes.subarray(withinCharacter))
  expect(await run('overlap')).toEqual({ ended: 0, output: '' })
  expect(await stored()).toEqual(records)
})

it('does not read the stored lines again, and stops at an invalid one', { timeout: 120_000 }, async () => {
  const { feed, run, stored } = createImporter()
  writeFileSync(feed, '1\n2\n')
  await run()
  writeFileSync(feed, '?\n?\n3\n')
  expect(await run()).toEqual({ ended: 0, output: '' })

  appendFileSync(feed, Buffer.from('"\xff"\n4\n', 'latin1'))
  expect((await run()).output).toContain('ERR_ENCODING_INVALID_ENCODED_DATA')
  expect(await stored()).toEqual([1, 2, 3])
})
