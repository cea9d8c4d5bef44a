import { Readable } from 'node:stream'
import { text as readText } from 'node:stream/consumers'
import { pipeline } from 'node:stream/promises'
import { describe, expect, onTestFinished, test } from 'vitest'
import type { Log } from '../../src/common/backend/log.js'
import { internalsOf } from '../../src/common/internals.js'
import { copyWal } from '../../src/extensions/admin/index.js'
import { type ForwardOptions, forwardToHttp } from '../../src/extensions/http/index.js'
import { openMemoryWal } from '../../src/extensions/testing/index.js'
import { type Encoding, json, lines, structured, type Wal, type WalError } from '../../src/index.js'
import { startSink } from '../helpers/http-sink.js'

const EXACT = ['-9223372036854775808', '-9214364837600034816', '36028797018963968e0', `${BigInt(Number.MAX_VALUE)}`]
const ROUNDED = [
  '9007199254740993',
  '9223372036854775807',
  '1700000000123456789',
  '0.12345678901234567890123',
  '1e-999',
]
const INFINITE = ['1e999', '-1e999', '9'.repeat(310)]
const ALL = [...EXACT, ...ROUNDED, ...INFINITE]

const schema = { '~standard': { version: 1, vendor: 'test', validate: (value: unknown) => ({ value }) } } as const
const lineOf = (number: string) => `{"n": ${number}}`

async function open(encoding: Encoding<unknown>, format: 'binary' | 'ndjson' = 'binary') {
  const wal = await openMemoryWal({ encoding, format })
  onTestFinished(() => wal.close())
  return wal
}

/** Returns the errors of the lines that were refused. */
async function importNumbers(wal: Wal<unknown>, numbers: string[]): Promise<WalError[]> {
  const errors: WalError[] = []
  const source = Readable.from([numbers.map(number => `${lineOf(number)}\n`).join('')])
  await pipeline(source, wal.writable({ input: 'lines', as: 'json', onInvalid: error => errors.push(error) }))
  return errors
}

async function storedNumbers(wal: Wal<unknown>): Promise<string[]> {
  const exported = await readText(wal.readable({ as: 'ndjson', live: false }))
  return Array.from(exported.matchAll(/"data":\{"n": ?(.*?)\}/g), match => match[1]!)
}

describe.each([
  ['binary', undefined],
  ['binary', schema],
  ['ndjson', undefined],
] as const)("input: 'lines' in the format %s with the schema %o", (format, schema) => {
  test('refuses an integer that JavaScript prints with other digits, and names lossy', async () => {
    const wal = await open(json({ schema }), format)
    const errors = await importNumbers(wal, ALL)
    expect(await storedNumbers(wal)).toEqual([])
    const namesLossy = errors.map(({ message }) => message.includes('json({ lossy: true })'))
    expect(namesLossy).toEqual(ALL.map(number => !INFINITE.includes(number)))
  })

  test('stores the digits of any finite number with lossy, and rounds only the decoded value', async () => {
    const wal = await open(json({ schema, lossy: true }), format)
    expect(await importNumbers(wal, ALL)).toHaveLength(INFINITE.length)
    expect(await storedNumbers(wal)).toEqual([...EXACT, ...ROUNDED])
    expect((await wal.get(EXACT.length + 1)).data).toEqual({ n: 2 ** 53 })
  })
})

test('refuses a line whose second number is rounded or infinite', async () => {
  expect(await importNumbers(await open(json()), [`[${2 ** 60},${ROUNDED[0]}]`])).toHaveLength(1)
  const [error] = await importNumbers(await open(json()), [`[${ROUNDED[0]},1e999]`])
  expect(error!.code).toBe('WAL_INVALID_ENTRY')
  expect(await importNumbers(await open(json({ lossy: true })), [`[${ROUNDED[0]},1e999]`])).toHaveLength(1)
})

test('refuses these numbers where the line is not stored as it is', async () => {
  expect(await importNumbers(await open(structured()), ALL)).toHaveLength(ALL.length)
  const wal = await open(json({ lossy: true }))
  const importing = pipeline(Readable.from([lineOf(EXACT[0]!)]), lines({ as: 'json' }), wal.writable())
  await expect(importing).rejects.toThrow("input: 'lines'")
})

test.each([
  ['without lossy', json()],
  ['with an upcast', json({ upcast: value => value })],
])('copyWal() keeps the digits, also when it resumes, in a destination %s', async (_, encoding) => {
  const [source, target] = [await open(json({ lossy: true })), await open(encoding)]
  await importNumbers(source, [...EXACT, ...ROUNDED])
  await copyWal(source, target, { to: EXACT.length + 1 })
  await copyWal(source, target)
  expect(await storedNumbers(target)).toEqual([...EXACT, ...ROUNDED])
})

test('a dead letter keeps the digits in a log without lossy', async () => {
  const [wal, deadLetter] = [await open(json({ lossy: true })), await open(json())]
  await importNumbers(wal, ROUNDED)
  const fail = () => Promise.reject(new Error('refused'))
  const running = wal.consumer('sink').run(fail, { onError: 'dead-letter', retry: { attempts: 1 }, deadLetter })
  running.catch(() => undefined)
  await deadLetter.waitForCommit(ROUNDED.length)
  expect(await storedNumbers(deadLetter)).toEqual(ROUNDED)
})

describe.each([
  ['binary', false],
  ['binary', true],
  ['ndjson', false],
  ['ndjson', true],
] as const)('passing entries on from the format %s with lossy: %s', (format, lossy) => {
  const numbers = [...(lossy ? [...EXACT, ...ROUNDED] : []), '9.223372036854775808e18', '-0', '1.50']

  async function imported(options = {}) {
    const wal = await open(json({ lossy, ...options }), format)
    expect(await importNumbers(wal, numbers)).toEqual([])
    return wal
  }

  test.each(['fixed options', 'url', 'headers', 'concurrency', 'filter', 'validateOnRead'])(
    'forwardToHttp() sends the stored text with %s, also in a retry',
    async name => {
      let requests = 0
      const sink = await startSink(() => (++requests === 1 ? 503 : 200))
      const wal = await imported(name === 'validateOnRead' ? { schema, validateOnRead: true } : {})
      const options: Record<string, Partial<ForwardOptions<unknown>>> = {
        url: { url: () => sink.url, chunkMaxEntries: 1 },
        headers: { headers: () => ({}) },
        concurrency: { url: () => sink.url, concurrency: 2 },
      }
      const consumer = wal.consumer('uplink', name === 'filter' ? { filter: () => true } : {})
      const retry = { minDelayMs: 1, maxDelayMs: 1 }
      const running = forwardToHttp(consumer, { url: sink.url, retry, ...options[name] })
      await Promise.all([running, consumer.waitForCaughtUp().then(() => consumer.stop())])
      const sent = sink.requests.flatMap(({ body }) => String(body).trimEnd().split('\n'))
      expect(new Set(sent)).toEqual(new Set(numbers.map(lineOf)))
    },
  )

  test.each([undefined, schema])('copyWal() keeps every spelling of a number with the schema %o', async schema => {
    const target = await open(json({ schema }), format)
    await copyWal(await imported(), target)
    expect(await storedNumbers(target)).toEqual(numbers)
  })

  test.runIf(lossy)('copyWal() to another encoding fails, unless an upcast produces the value', async () => {
    const target = await open(structured())
    await expect(copyWal(await imported(), target)).rejects.toMatchObject({ code: 'WAL_INVALID_ENTRY', index: 1 })
    await copyWal(await imported({ upcast: (value: unknown) => value }), target)
    expect(target.lastIndex).toBe(numbers.length)
  })

  test('a dead letter in another encoding has the value that the handler saw', async () => {
    const [wal, deadLetter] = [await imported(), await open(structured())]
    const consumer = wal.consumer('sink')
    const fail = () => Promise.reject(new Error('refused'))
    const running = consumer.run(fail, { onError: 'dead-letter', maxRejectionsInRow: Infinity, deadLetter })
    await Promise.race([running, consumer.waitForCaughtUp()])
    expect((await deadLetter.get(1)).data).toEqual((await wal.get(1)).data)
  })
})

test('copyWal() to another encoding ignores the numbers of a deleted entry, which it leaves out', async () => {
  const [source, target] = [await open(json({ lossy: true })), await open(structured())]
  await pipeline(Readable.from([`${lineOf(ROUNDED[2]!)}\n`]), source.writable({ input: 'lines', key: 'ada' }))
  await source.deleteKey('ada', null)
  await copyWal(source, target)
  expect((await target.replay().toArray()).map(({ index }) => index)).toEqual([2])
})

test('copyWal() resumes after an entry with a number that has no finite double', async () => {
  const [source, target] = [await open(json()), await open(json())]
  const log = internalsOf(source)!.log as unknown as Log<unknown>
  await source.waitForCommit(log.writer.admission.acceptEncoded([{ data: Buffer.from(lineOf('1e999')) }]).lastIndex)
  await copyWal(source, target)
  await source.append({ n: 1 })
  await copyWal(source, target)
  expect(await storedNumbers(target)).toEqual(['1e999', '1'])
})

test("copyWal() refuses a repeated name that the destination's schema would not see", async () => {
  const source = await open(json({ lossy: true }))
  await importNumbers(source, [`"unchecked", "n": ${EXACT[0]}`])
  await expect(copyWal(source, await open(json({ schema })))).rejects.toThrow('repeats a name')
  await expect(copyWal(source, await open(json()))).resolves.toMatchObject({ entries: 1 })
})
