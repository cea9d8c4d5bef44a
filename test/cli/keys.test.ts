import { readFileSync, writeFileSync } from 'node:fs'
import { expect, it } from 'vitest'
import { classifyLastLine } from '../../src/cli/support/last-line.js'
import { inspectWal } from '../../src/extensions/admin/index.js'
import { json } from '../../src/index.js'
import { indexes, useWorkingDirectory, walrus } from '../helpers/cli/in-process.js'
import { openLog } from '../helpers/open-log.js'

useWorkingDirectory()

it('lists keys and reads one key while the writer is running', async () => {
  await using wal = await openLog('log')
  await wal.appendEntries(['order-2', 'order-1', 'user\n1', 'order-1', undefined].map(key => ({ data: 'x', key })))
  expect((await walrus('keys log')).out).toBe('order-1\norder-2\nuser\\n1\n')
  expect((await walrus('keys log --prefix user')).out).toBe('user\\n1\n')
  expect(JSON.parse((await walrus('keys log --limit 1 --json')).out)).toEqual({ key: 'order-1', version: 2 })
  expect(await indexes('cat log --key order-1 --since 1h')).toEqual([2, 4])
  expect(await indexes('cat log --key order-1 --from 3')).toEqual([4])
  expect(await indexes('cat log --key missing')).toEqual([])
  expect(await indexes('cat log --filter key.startsWith("order")&&version==1')).toEqual([1, 2])
  await wal.truncateBefore(3)
  const { out, err } = await walrus('cat log --key order-1 --format ndjson')
  expect(JSON.parse(out)).toMatchObject({ key: 'order-1', version: 2 })
  expect(err).toContain('version 2')
})

it('deletes a key only with confirmation and a payload that readers can decode', async () => {
  await walrus('append log --encoding json --key a', '1\n2\n')
  const deleteKey = (rest: string) => walrus(`delete-key log ${rest}`)
  expect(await deleteKey('a --data {}')).toMatchObject({ status: 1, err: expect.stringContaining('--yes') })
  expect(await deleteKey('a --data { --yes')).toMatchObject({ status: 1, err: expect.stringContaining('--data') })
  expect(await deleteKey('b --data {} --yes')).toMatchObject({ status: 1, err: expect.stringContaining('no entries') })
  expect(await indexes('cat log')).toEqual([1, 2])
  for (const err of ['entry 3', 'already deleted'])
    expect(await deleteKey('a --data {} --yes')).toMatchObject({ status: 0, err: expect.stringContaining(err) })
  expect(await walrus('cat log --key a --format ndjson')).toMatchObject({
    out: '',
    err: expect.stringContaining('was deleted'),
  })
  const { out } = await walrus('cat log --from 3 --format ndjson')
  expect(JSON.parse(out)).toMatchObject({ key: 'a', version: 3, firstVersion: 4, data: {} })
})

it('deletes a key without --data only if the encoding can decode the default payload', async () => {
  for (const encoding of ['json', 'structured'])
    await walrus(`append ${encoding} --encoding ${encoding} --key a`, '1\n')
  expect((await walrus('delete-key json a --yes')).status).toBe(0)
  expect(JSON.parse((await walrus('cat json --from 2 --format ndjson')).out).data).toEqual({ type: 'Erased' })
  expect(await walrus('delete-key structured a --yes')).toMatchObject({
    status: 1,
    err: expect.stringContaining('--data'),
  })
})

it('stores each line once when append --producer is rerun', async () => {
  const append = (input: string) => walrus('append log --encoding json --producer import', input)
  expect((await append('1\n2\n')).status).toBe(0)
  expect(await append('1\n2\n3\ninvalid\n')).toMatchObject({ status: 1, err: expect.stringContaining('line 4') })
  expect(await append('1\ninvalid\n')).toMatchObject({ status: 1, err: expect.stringContaining('line 2') })
  expect((await append('1\n2\n3\n4\n')).status).toBe(0)
  expect(await append('9\n2\n3\n4\n5\n')).toMatchObject({ status: 1, err: expect.stringContaining('WAL_MISMATCH') })
  expect((await walrus('cat log --format raw')).out).toBe('1\n2\n3\n4\n')
  expect((await walrus('dump log --json')).status).toBe(0)
})

it.each(['{"n":2}', '"two"', '[2]', 'true'])(
  'stores %s as a last line without a newline, with --producer',
  async last => {
    const append = (input: string) => walrus('append log --encoding json --producer import', input)
    for (const input of [`1\r\n${last}\r`, `1\r\n${last}`]) {
      expect((await append(input)).status).toBe(0)
      expect((await walrus('cat log --format raw')).out).toBe(`1\n${last}\n`)
    }
    expect((await append(`1\r\n${last}\r\n3\r\n`)).status).toBe(0)
  },
)

it.each([
  ['json', '{"n":1}\r{"n":2}\r', 'CR alone'],
  ['json', '1\n{"n":2}}', 'not valid JSON'],
  ['json', '1\n23', '--unterminated keep'],
  ['json', '[{"n":1},{"n":2}]', 'one entry'],
  ['text', 'plum\rpear\r', 'CR alone'],
  ['bytes', 'plum', '--unterminated keep'],
])('fails for the %s input %j with --producer', async (encoding, input, reason) => {
  const result = await walrus(`append log --encoding ${encoding} --producer import`, input)
  expect(result).toMatchObject({ status: 1, err: expect.stringContaining(reason) })
})

it('takes every start of a JSON object for half a line', () => {
  const line = Buffer.from('{"a": [true, false, null, -1.5e+3, "é🫖\\u00e9\\n", {}], "b": {"c": 0}}')
  for (let length = 1; length < line.length; length++)
    expect(classifyLastLine(line.subarray(0, length), 2, 'json'), `${length} bytes`).toBe('half')
})

it('leaves half a JSON line for the next run of append --producer', async () => {
  const append = (input: string) => walrus('append log --encoding json --producer import', input)
  expect(await append('{"n":1}\n{"n"')).toMatchObject({ status: 0, err: expect.stringContaining('incomplete') })
  expect((await append('{"n":1}\n{"n":2}\n')).status).toBe(0)
  expect((await walrus('cat log --format raw')).out).toBe('{"n":1}\n{"n":2}\n')
})

it('asks whether a last line of text is finished, with --producer', async () => {
  const append = (input: string, flags = '') => walrus(`append log --producer import${flags}`, input)
  expect(await append('plum\npe')).toMatchObject({
    status: 1,
    err: expect.stringContaining('last line has no newline'),
  })
  expect((await append('plum\npe', ' --unterminated drop')).status).toBe(0)
  expect(await append('plum\npear\nfi', ' --unterminated error')).toMatchObject({ status: 1 })
  expect((await append('plum\npear\nfig', ' --unterminated keep')).status).toBe(0)
  expect((await walrus('append log', 'kiwi')).status).toBe(0)
  expect((await walrus('cat log --format raw')).out).toBe('plum\npear\nfig\nkiwi\n')
})

it('copies key versions and producer state, with and without gaps', async () => {
  const wal = await openLog('log')
  await wal.append('first', { key: 'a', producer: { id: 'early', sequence: 7 } })
  for (const data of ['second', 'third', 'fourth']) await wal.append(data, { key: 'a' })
  await wal.close()
  await walrus('copy log plain --from 2')
  const { path } = (await inspectWal('log')).segments.at(-1)!
  writeFileSync(path, readFileSync(path, 'latin1').replace('third', 'THIRD'), 'latin1')
  await walrus('repair log --strategy salvage --yes')
  await walrus('copy log.repaired gapped --from 2 --log-format ndjson')
  expect(await indexes('cat gapped --key a')).toEqual([2, 4])
  for (const name of ['plain', 'gapped']) {
    await using copy = await openLog(name)
    expect([await copy.version('a'), await copy.lastSequence('early')], name).toEqual([4, 7n])
  }
})

it('cat and tail select keys with --key-prefix', async () => {
  const wal = await openLog('log')
  for (const key of ['order-1', 'user-1', 'order-2', 'user-2']) await wal.append('x', { key })
  await wal.close()
  expect(await indexes('cat log --key-prefix order-')).toEqual([1, 3])
  expect(await indexes('tail log -n 1 --key-prefix order-')).toEqual([3])
})

it('tail selects one key with --key', async () => {
  await using wal = await openLog('log')
  await wal.appendEntries(['a', 'a', 'ab', 'a', 'b'].map(key => ({ data: 'x', key })))
  expect(await indexes('tail log -n 2 --key a')).toEqual([2, 4])
  await wal.truncateBefore(2)
  expect(await indexes('tail log --key a')).toEqual([2, 4])
})

it('append stores every line under --key', async () => {
  await walrus('append log', 'x\n')
  expect((await walrus('append log --key a', 'y\nz\n')).status).toBe(0)
  expect(await indexes('cat log --key a')).toEqual([2, 3])
  expect((await walrus(['append', 'log', '--key', ''], 'y\n')).status).not.toBe(0)
})

it('escapes terminal controls in JSON output without changing the values', async () => {
  const odd = 'a\u007f\u009b\u202e\u2066\u2028z'
  await using wal = await openLog('log')
  await wal.append(odd, { key: odd, headers: { odd } })
  const failing = wal.consumer('view').run(() => Promise.reject(new Error(odd)))
  await expect(failing).rejects.toThrow(odd)
  const commands = ['keys log --json', 'cat log --format json', 'tail log --format ndjson', 'consumers list log --json']
  for (const command of commands) {
    const { out } = await walrus(command)
    expect(out).toMatch(/^[\n -~]+$/)
    expect(JSON.stringify(JSON.parse(out))).toContain(odd)
  }
})

it('prints the same NDJSON for plain entries in runs as for single ones', async () => {
  await using wal = await openLog('log', { encoding: json() })
  await wal.appendEntries([
    { data: { a: 1 } },
    { data: { text: 'é\u2028\u202e\x7f' }, key: 'k\u202e' },
    { data: 'scalar', key: '"quoted"' },
    { data: [1], headers: { name: 'value' } },
    { data: { b: 2 }, key: 'k\u202e' },
  ])
  // A limit selects the other route.
  const single = await walrus('cat log --format ndjson --limit 100')
  expect(single.out.split('\n')).toHaveLength(6)
  expect(await walrus('cat log --format ndjson')).toEqual(single)
  expect(await indexes('cat log --from 2 --to 4')).toEqual([2, 3, 4])
})
