import { expect, it } from 'vitest'
import { json, openWal } from '../../src/index.js'
import { useWorkingDirectory, walrus } from '../helpers/cli/in-process.js'

useWorkingDirectory()

const APPEND = 'append log --encoding json --unique-by id'
const file = (...ids: number[]) => ids.map(id => `{"id":${id},"at":"2020-01-0${id}"}\r\n`).join('')

it('stores overlapping files once, and counts the repeats', async () => {
  await walrus(APPEND, file(2, 3))
  const outcome = await walrus(APPEND, `\ufeff${file(1, 2, 3).trimEnd()}`)
  expect(outcome).toMatchObject({ status: 0, err: expect.stringMatching(/1 entry stored.*2 skipped/s) })
})

it.each([
  ['other data', '{"id":1}', /Line 2: Entry 1 has the id .1. with other data/],
  ['no id', '{"ID":2}', /line 2.*has no field "id"/],
])('stops at a line with %s', async (_, line, message) => {
  const outcome = await walrus(APPEND, `${file(1)}${line}\n${file(3)}`)
  expect(outcome).toMatchObject({ status: 1, err: expect.stringMatching(message) })
  await using wal = await openWal('log', { encoding: json() })
  expect(wal.lastIndex).toBe(1)
})

it('needs --time-of once the log has deleted entries, and stops at a line that is too old', async () => {
  await walrus(`${APPEND} --time-of at`, file(1, 2))
  const wal = await openWal('log', { encoding: json() })
  await wal.truncateBefore(2)
  await wal.close()

  expect(await walrus(APPEND, file(3))).toMatchObject({ status: 1, err: expect.stringContaining("needs 'timeOf'") })
  const outcome = await walrus(`${APPEND} --time-of at`, file(2, 3, 1))
  expect(outcome).toMatchObject({ status: 1, err: expect.stringMatching(/1 entry stored.*line 3.*may be a repeat/s) })
})

it('joins several fields into the id, and stores corrections with --newest-by', async () => {
  const sale = (shop: string, revision?: number) => `${JSON.stringify({ shop, number: 7, revision })}\n`
  const command = 'append log --encoding json --unique-by shop,number --newest-by revision'
  const outcome = await walrus(command, sale('n') + sale('s', 1) + sale('n', 2) + sale('n', 1))
  expect(outcome).toMatchObject({ status: 0, err: expect.stringMatching(/3 entries stored.*1 skipped/s) })
  const { out } = await walrus('cat log --from 3 --format ndjson')
  expect(JSON.parse(out)).toMatchObject({ key: '["n",7]', version: 2, replacesIndex: 1 })
})

it.each([
  { first: [1, 7], second: ['1', '7'] },
  { first: ['1', 7], second: [1, '7'] },
])('takes $first and $second for one id, and keeps the first key', async ({ first, second }) => {
  const sale = ([shop, number]: unknown[], revision: number) => `${JSON.stringify({ shop, number, revision })}\n`
  const command = 'append log --encoding json --unique-by shop,number --newest-by revision'
  await walrus(command, sale(first, 1) + sale(second, 2))
  await walrus(command, sale(second, 1) + sale([1, '07'], 1))

  const { out } = await walrus('cat log --format ndjson')
  const entries = out.trim().split('\n')
  expect(entries.map(line => JSON.parse(line).key)).toEqual([JSON.stringify(first), JSON.stringify(first), '[1,"07"]'])
})

it('keeps a text apart from a number that --lossy has rounded to its digits', async () => {
  const lines = '{"shop":1,"number":"1234567890123456800"}\n{"shop":1,"number":1234567890123456789}\n'
  expect(await walrus('append log --encoding json --lossy --unique-by shop,number', lines)).toMatchObject({ status: 0 })
  expect((await walrus('cat log --format ndjson')).out.trim().split('\n')).toHaveLength(2)
})

it('takes a field whose name has a comma', async () => {
  expect(await walrus('append log --encoding json --unique-by a,b', '{"a,b":1}\n')).toMatchObject({ status: 0 })
})

it('refuses --newest-by without --unique-by', async () => {
  const outcome = await walrus('append log --encoding json --newest-by revision', file(1))
  expect(outcome).toMatchObject({ status: 1, err: expect.stringContaining('--newest-by needs --unique-by') })
})
