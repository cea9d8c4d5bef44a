import { mkdirSync } from 'node:fs'
import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { gzipSync } from 'node:zlib'
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { backupWal, repairWal } from '../../src/extensions/admin/index.js'
import { bytes, type Encoding, json, openWal, structured, text } from '../../src/index.js'
import { useWorkingDirectory, walrus } from '../helpers/cli/in-process.js'

useWorkingDirectory()

const ENCODINGS = { json: json(), text: text(), structured: structured() } as Record<string, Encoding<unknown>>

async function stored(directory: string, encoding: string): Promise<unknown[]> {
  await using wal = await openWal(directory, { encoding: ENCODINGS[encoding]! })
  return (await wal.replay().toArray()).map(({ data }) => data)
}

describe('a file as Windows saves it', () => {
  it.each([
    ['json', '\ufeff{"n":1}\r\n\r\n{"n":2}\r\n\r\n', [{ n: 1 }, { n: 2 }]],
    ['text', '\ufeffcity;n\r\n"Köln";5', ['city;n', '"Köln";5']],
    ['structured', '\ufeffone\r\ntwo\r\n', ['one', 'two']],
  ])('gives the same %s entries through the command and the library', async (encoding, file, expected) => {
    expect((await walrus(`append command --encoding ${encoding}`, file)).status).toBe(0)
    {
      await using wal = await openWal('library', { encoding: ENCODINGS[encoding]! })
      await pipeline(Readable.from([Buffer.from(file)]), wal.writable({ input: 'lines' }))
    }
    expect([await stored('command', encoding), await stored('library', encoding)]).toEqual([expected, expected])
  })
})

it.each([
  ['gzip', gzipSync('{"n":1}\n'), /line 1.*gzip/],
  ['UTF-16', Buffer.from('\ufeff{"n":1}\r\n', 'utf16le'), /line 1.*UTF-16.*semantics\.md#lines/],
  ['indented JSON', '[\n  1\n]\n', /line 1.*indented.*semantics\.md#lines/],
  ['an error after blank lines', '1\n\n\n{\n', /line 4: The line is not valid JSON/],
])('names the cause and the line for %s', async (_, file, message) => {
  const outcome = await walrus('append log --encoding json', file)
  expect(outcome).toMatchObject({ status: 1, err: expect.stringMatching(message) })
})

describe('JSON lines that begin with a list', () => {
  const file = '[{"n":1},{"n":2}]\n[]\n'

  it('are stored with the flag that their refusal names', async () => {
    const { status, err } = await walrus('append log --encoding json', file)
    expect([status, await stored('log', 'json')]).toEqual([1, []])
    await walrus(`append log ${/--lists \w+/.exec(err)![0]}`, file)
    expect(await stored('log', 'json')).toEqual([[{ n: 1 }, { n: 2 }], []])
  })

  it.each(['keep --encoding text', 'keep --length-prefixed', 'all'])('refuse --lists %s', async flags => {
    const outcome = await walrus(`append log --lists ${flags}`, file)
    expect(outcome).toMatchObject({ status: 1, err: expect.stringContaining('--lists') })
  })
})

describe('an import that stops after it has stored lines', () => {
  const lines = ['city\n', 'Köln\n', 'Bonn\n']
  const file = Buffer.from(lines.join(''), 'latin1')

  it('names the rest of the file, so that no line is stored twice', async () => {
    const { err } = await walrus('append log', file)
    expect(err).toContain('. The earlier lines are stored')
    const firstLine = Number(/tail -n \+(\d+)/.exec(err)![1])
    await walrus('append log', lines.slice(firstLine - 1).join(''))
    expect(await stored('log', 'text')).toEqual(['city', 'Köln', 'Bonn'])
  })

  it('tells a producer to import the whole file again', async () => {
    expect((await walrus('append log --producer p', file)).err).toContain('run the same command again')
    await walrus('append log --producer p', lines.join(''))
    expect(await stored('log', 'text')).toEqual(['city', 'Köln', 'Bonn'])
  })

  it('never tells a producer to cut its input', async () => {
    await walrus('append log --producer p', file)
    expect((await walrus('append log --producer p', file)).err).not.toContain('tail -n')
  })
})

describe('an integer that would print differently', () => {
  const record = '{"mask":-9223372036854775808}'
  const frame = Buffer.concat([Buffer.of(0, 0, 0, record.length), Buffer.from(record)])

  it.each([
    ['', `${record}\n`],
    [' --length-prefixed', frame],
  ])('is refused by append%s, and the advised flag keeps its digits', async (flag, input) => {
    const refusal = { status: 1, err: expect.stringContaining('--lossy') }
    expect(await walrus(`append log --encoding json${flag}`, input)).toMatchObject(refusal)
    expect((await walrus(`append log --lossy${flag}`, input)).status).toBe(0)
    expect((await walrus('cat log --format raw')).out).toBe(`${record}\n`)
  })
})

it('refuses a line that is too long', async () => {
  const refusal = { status: 1, err: expect.stringContaining('maxLineBytes') }
  expect(await walrus('append log', `${'x'.repeat((16 << 20) + 1)}\n`)).toMatchObject(refusal)
})

describe('a log with a schema', () => {
  const encoding = json({ schema: z.object({ n: z.number() }) })
  const refusal = { status: 1, err: expect.stringContaining('--ignore-schema') }

  it('needs --ignore-schema, also if the schema came later or a writer has left it out since', async () => {
    await walrus('append log --encoding json', '{"n":1}\n')
    await (await openWal('log', { encoding })).close()
    await (await openWal('log', { encoding: json() })).close()
    expect(await walrus('append log', '{"m":2}\n')).toMatchObject(refusal)
    expect(await walrus('append log --length-prefixed')).toMatchObject(refusal)
    expect((await walrus('append log --ignore-schema', '{"n":3}\n')).status).toBe(0)
    expect(await walrus('append log', '{"m":4}\n')).toMatchObject(refusal)
    expect(await stored('log', 'json')).toEqual([{ n: 1 }, { n: 3 }])
  })

  it('stays protected in a backup, a copy, a repair and a restore', async () => {
    {
      await using wal = await openWal('log', { encoding })
      await wal.append({ n: 1 })
    }
    await backupWal('log', 'backup')
    await walrus('copy log copy')
    await repairWal('log', { strategy: 'salvage', dryRun: false, output: 'repaired' })
    mkdirSync('archive')
    expect((await walrus('ship log archive --once')).status).toBe(0)
    expect((await walrus('restore archive restored')).status).toBe(0)
    for (const log of ['backup', 'copy', 'repaired', 'restored'])
      expect(await walrus(`append ${log}`, '{"m":2}\n'), log).toMatchObject(refusal)
  })
})

describe('an import that version 0.1.0 began', () => {
  const append = (id: string, lines: string[]) =>
    walrus(`append log --producer ${id} --key k`, ...lines.map(line => `${line}\n`))

  /** That version stored each line with its CR and its byte order mark, as bytes. */
  async function begin(name: string, lines: string[]): Promise<void> {
    await using wal = await openWal('log', { encoding: { ...bytes(), name } })
    const payloads = lines.map(line => (name === 'structured' ? structured().encode(line) : Buffer.from(line)))
    await pipeline(payloads, wal.writable({ key: 'k', producer: { id: 'file' } }))
  }

  it.each(['text', 'json'])('resumes if its lines of %s are plain', async name => {
    await begin(name, ['1', '2'])
    expect((await append('file', ['1', '2', '3'])).status).toBe(0)
    expect((await stored('log', name)).map(String)).toEqual(['1', '2', '3'])
  })

  it.each([
    ['text', ['\ufeff1', '2'], /WAL_MISMATCH.*CHANGELOG\.md/],
    ['json', ['1\r', '2\r'], /WAL_MISMATCH.*CHANGELOG\.md/],
    ['structured', ['1', '2'], /WAL_MISMATCH.*CHANGELOG\.md/],
    ['json', ['1', 'null'], /stopped at line 2: The line is null/],
    ['json', ['1', '[9007199254740993]'], /stopped at line 2: The line contains 9007199254740993/],
  ])('is refused for %s with the lines %j, and continues under a new id', async (name, begun, message) => {
    await begin(name, begun)
    const before = await stored('log', name)
    expect(await append('file', [...begun, '3\r'])).toMatchObject({ status: 1, err: expect.stringMatching(message) })
    expect(await stored('log', name)).toEqual(before)

    expect((await append('rest', ['3\r'])).status).toBe(0)
    expect(await stored('log', name)).toEqual([...before, name === 'json' ? 3 : '3'])
  })
})
