import { spawn, spawnSync } from 'node:child_process'
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { json, structured } from '../../src/index.js'
import { openBytes, openLog } from '../helpers/open-log.js'
import { assertBuildIsFresh, fromRoot } from '../helpers/project.js'

const directory = mkdtempSync(join(tmpdir(), 'walrus-cli-'))
const program = fromRoot('dist/cli/walrus.cjs')

/** Runs the command line as a shell would. */
function walrus(args: string[], input = ''): { status: number | null; out: string; err: string } {
  const { status, stdout, stderr } = spawnSync(process.execPath, [program, ...args], {
    cwd: directory,
    input,
    encoding: 'utf8',
  })
  return { status, out: stdout, err: stderr }
}

beforeAll(assertBuildIsFresh)
afterAll(() => rmSync(directory, { recursive: true }))

describe('the command line', () => {
  it('appends lines and prints them again, in every format', () => {
    const appended = walrus(['append', 'lines'], 'one\ntwo\nthree\n')
    expect(appended).toMatchObject({ status: 0, out: '', err: '3 entries stored, 1 to 3\n' })
    expect(walrus(['cat', 'lines', '--format', 'raw']).out).toBe('one\ntwo\nthree\n')
    expect(walrus(['cat', 'lines', '--from', '2', '--limit', '1', '--format', 'raw']).out).toBe('two\n')
    expect(walrus(['cat', 'lines', '--filter', "data.startsWith('t')", '--format', 'raw']).out).toBe('two\nthree\n')
    expect(
      JSON.parse(walrus(['cat', 'lines', '--format', 'json']).out).map((entry: { data: string }) => entry.data),
    ).toEqual(['one', 'two', 'three'])
    expect(walrus(['cat', 'lines', '--format', 'ndjson']).out.split('\n')).toHaveLength(4)
    expect(walrus(['cat', 'lines', '--to', '1', '--format', 'hex']).out).toContain('6f 6e 65')
    expect(walrus(['tail', 'lines', '-n', '1', '--format', 'raw']).out).toBe('three\n')
  })

  it('reads and shows what structured() stores, also what JSON cannot tell', async () => {
    const wal = await openLog(join(directory, 'maps'), { encoding: structured() })
    await wal.appendBatch([new Map([['a', 1n]]), { plain: true }])
    await wal.close()
    const { status, out } = walrus(['cat', 'maps', '--format', 'ndjson'])
    expect(status).toBe(0)
    const data = out
      .trim()
      .split('\n')
      .map(line => JSON.parse(line).data)
    expect(data).toEqual(["Map(1) { 'a' => 1n }", { plain: true }])
    expect(walrus(['append', 'maps'], 'a line\n').status).toBe(0)
    expect(walrus(['cat', 'maps', '--from', '3', '--format', 'raw']).out).toBe('a line\n')
  })

  it('appends every value of JSON, null too', () => {
    expect(walrus(['append', 'values', '--encoding', 'json'], 'null\n0\n[]\nnull\n').err).toContain('4 entries')
    expect(walrus(['cat', 'values', '--format', 'raw']).out).toBe('null\n0\n[]\nnull\n')
  })

  it('takes entries of any bytes with their length in front', () => {
    const input = Buffer.concat([Buffer.from([0, 0, 0, 2, 0xff, 10]), Buffer.from([0, 0, 0, 0])])
    const { status, stderr } = spawnSync(
      process.execPath,
      [program, 'append', 'blobs', '--encoding', 'bytes', '--length-prefixed'],
      { cwd: directory, input },
    )
    expect([status, String(stderr)]).toEqual([0, '2 entries stored, 1 to 2\n'])
    expect(JSON.parse(walrus(['cat', 'blobs', '--to', '1', '--format', 'json']).out)).toMatchObject([
      { base64: '/wo=' },
    ])
    expect(walrus(['append', 'blobs', '--length-prefixed'], '\0\0\0\x09x')).toMatchObject({
      status: 1,
      err: 'walrus: standard input ended within an entry\n',
    })
  })

  it('tells what a log is, for people and as JSON', async () => {
    const wal = await openLog(join(directory, 'orders'), {
      encoding: json<{ n: number }>(),
      rotation: { maxEntries: 10 },
    })
    await wal.appendBatch(Array.from({ length: 25 }, (_, n) => ({ n })))
    await wal.consumer('mailer').checkpoint(20)
    const besideWriter = walrus(['info', 'orders'])
    expect(besideWriter.out).toContain(`process ${process.pid} on `)
    expect(walrus(['consumers', 'delete', 'orders', 'mailer'])).toMatchObject({
      status: 1,
      err: expect.stringContaining('WAL_LOCKED'),
    })
    await wal.close()
    expect(JSON.parse(walrus(['info', 'orders', '--json']).out)).toMatchObject({
      firstIndex: 1,
      lastIndex: 25,
      encoding: 'json',
    })
    expect(walrus(['consumers', 'list', 'orders']).out).toMatch(/mailer +20 +5/)
    expect(walrus(['consumers', 'seek', 'orders', 'mailer', '5']).status).toBe(0)
    expect(walrus(['consumers', 'show', 'orders', 'mailer']).out).toMatch(/mailer +4 +21/)
    expect(walrus(['consumers', 'delete', 'orders', 'mailer']).status).toBe(0)
    expect(walrus(['consumers', 'list', 'orders']).out).toBe('no consumer has a stored place\n')
    expect(walrus(['dump', 'orders', '1']).out).toMatch(/commit .*firstIndex=1/)
  })

  it('verifies with exit codes, and repairs once it was told to', () => {
    expect(walrus(['verify', 'lines'])).toMatchObject({ status: 0, out: expect.stringContaining('whole') })
    const segment = join(
      directory,
      'orders',
      readdirSync(join(directory, 'orders')).find(name => name.endsWith('.wal'))!,
    )
    const bytes = readFileSync(segment)
    bytes[4200]! ^= 1
    writeFileSync(segment, bytes)
    expect(walrus(['verify', 'orders'])).toMatchObject({
      status: 3,
      out: expect.stringContaining('walrus repair orders'),
    })
    expect(walrus(['repair', 'orders'])).toMatchObject({ status: 1, err: expect.stringContaining('--yes') })
    expect(walrus(['repair', 'orders', '--strategy', 'salvage', '--yes'])).toMatchObject({
      status: 0,
      out: expect.stringContaining('lost: '),
    })
    // What is lost is declared there, and stays a finding.
    expect(walrus(['verify', 'orders.repaired'])).toMatchObject({ status: 3, out: expect.stringMatching(/^gap: /) })
    expect(walrus(['cat', 'orders.repaired', '--from', '11', '--format', 'raw']).out.split('\n')[0]).toBe('{"n":10}')
  })

  it('copies a log and puts a copy back', () => {
    expect(walrus(['backup', 'lines', 'copy']).status).toBe(0)
    expect(walrus(['restore', 'copy', 'again'])).toMatchObject({ status: 0, err: expect.stringContaining('new epoch') })
    expect(walrus(['cat', 'again', '--format', 'raw']).out).toBe('one\ntwo\nthree\n')
  })

  it('says in one line what was wrong', () => {
    expect(walrus(['cat', 'nowhere'])).toMatchObject({
      status: 1,
      out: '',
      err: expect.stringMatching(
        /^walrus: WAL_NOT_FOUND: .*\. See walrus-wal\/docs\/reference\/errors\.md#wal_not_found\n$/,
      ),
    })
    expect(walrus(['cat', 'lines', '--from', 'x']).err).toBe("walrus: --from takes a whole number, got 'x'\n")
    expect(walrus(['cat', 'lines', '--format', 'xml']).err).toContain('table, json, ndjson, raw, hex')
    expect(walrus(['inspect', 'lines', '--port', '70000']).err).toBe('walrus: --port takes 0 to 65535, got 70000\n')
    expect(walrus(['bench', 'nowhere']).err).toMatch(/^walrus: ENOENT: .*nowhere.*\n$/)
    expect(walrus(['frob']).status).toBe(1)
    expect(walrus([]).status).toBe(1)
  })

  it('follows a log that is written, and ends quietly when it is interrupted or its reader has gone', async () => {
    const wal = await openBytes(join(directory, 'live'))
    await wal.append('before')
    const tail = spawn(process.execPath, [program, 'tail', '-f', 'live', '--format', 'raw'], { cwd: directory })
    const seen: string[] = []
    tail.stdout.on('data', data => seen.push(String(data)))
    await expect.poll(() => seen.join(''), { timeout: 30_000 }).toBe('before\n')
    await wal.append('after')
    await expect.poll(() => seen.join(''), { timeout: 30_000 }).toBe('before\nafter\n')
    tail.kill('SIGINT')
    expect(await new Promise(resolve => tail.once('exit', code => resolve(code)))).toBe(130)
    await wal.appendBatch(Array.from({ length: 5000 }, () => 'x'.repeat(100)))
    await wal.close()
    const { status, stderr } = spawnSync('sh', ['-c', `${process.execPath} ${program} cat live | head -1`], {
      cwd: directory,
      encoding: 'utf8',
    })
    expect([status, stderr]).toEqual([0, ''])
  })

  it('completes itself for the shells', () => {
    expect(walrus(['completion', 'bash']).out).toContain('complete -F _walrus walrus')
    expect(walrus(['completion', 'fish']).out).toContain('-a verify')
    expect(spawnSync('bash', ['-n'], { input: walrus(['completion', 'bash']).out }).status).toBe(0)
  })

  it('looks a place over and measures its disk', () => {
    expect(walrus(['doctor', '.']).out).toMatch(/lock +exclusive/)
    const rows = JSON.parse(walrus(['bench', '.', '--seconds', '1', '--json']).out)
    expect(rows).toHaveLength(4)
    for (const row of rows) expect(row.perSecond).toBeGreaterThan(0)
    expect(readdirSync(directory).filter(name => name.startsWith('.walrus'))).toEqual([])
  })
})
