/* The inputs of a write stream, and the outcome that the reference promises for each. Nothing here depends on timing. */
import { isUtf8 } from 'node:buffer'
import { bytes, type Encoding, json, text } from '../../../src/index.js'
import { range } from '../../helpers/log-fixture.js'
import { namesOf, product } from './cells.js'

const RECORDS = 8
/** A resumed producer has stored the records up to this one in an earlier run. */
const RESUMED_AFTER = 3
const MISSING_SEQUENCE = 7
export const LIMITS = { maxEntryBytes: 2000, maxBatchBytes: 4000 }
const MAX_LINE_BYTES = 3000

/** Has characters of two and of four bytes, so that a chunk can end inside one. */
const word = (n: number) => `${n} é😀`
const value = (n: number) => ({ n, word: word(n) })
const padded = (n: number, size: number) => ({ n, word: 'x'.repeat(size) })
const firstNumber = (line: string | Buffer) => Number(/\d+/.exec(String(line)))

const schema = {
  '~standard': {
    version: 1,
    vendor: 'test',
    validate: (input: unknown) =>
      (input as { word?: unknown }).word === undefined ? { issues: [{ message: 'no word' }] } : { value: input },
  },
} as const

export const ENCODINGS = { json: json(), schema: json({ schema }), text: text(), bytes: bytes() } as Record<
  'json' | 'schema' | 'text' | 'bytes',
  Encoding<unknown, unknown>
>

interface Flaw {
  record: (n: number, id: string) => unknown
  code: string
  /** Not a fault of the record, so `onInvalid` does not get it. */
  isFatal?: true
}

interface Form {
  encoding: keyof typeof ENCODINGS
  input: 'data' | 'entry' | 'batch' | 'lines'
  /** `id` is unique to the cell. */
  record: (n: number, id: string) => unknown
  /** The data of its entries. */
  stored: (n: number) => unknown[]
  /** For a producer's `sequence`. Absent if each record names its producer. */
  numberOf?: (record: never) => number
  flaws: Record<string, Flaw>
}

const INVALID = 'WAL_INVALID_ENTRY'
const TOO_LARGE = 'WAL_ENTRY_TOO_LARGE'
const CONFLICT = { code: 'WAL_WRONG_EXPECTED_VERSION', isFatal: true } as const

const LONG_LINES = {
  'too large for the log': { record: n => JSON.stringify(padded(n, 2500)), code: TOO_LARGE },
  'longer than maxLineBytes': { record: n => JSON.stringify(padded(n, 3500)), code: TOO_LARGE },
} satisfies Form['flaws']
const TEXT_FLAWS = {
  ...LONG_LINES,
  'not UTF-8': { record: () => Buffer.from([0x22, 0xff, 0x22]), code: INVALID },
} satisfies Form['flaws']
const JSON_LINES = {
  input: 'lines',
  record: n => JSON.stringify(value(n)) + (n % 3 === 0 ? '\r' : ''),
  stored: n => [value(n)],
  numberOf: ({ n }: { n: number }) => n,
} satisfies Partial<Form>

const named = (id: string, sequence: number, ...entries: unknown[]) => ({
  entries,
  producer: { id, sequence, contiguous: true },
})

export const FORMS = {
  values: {
    encoding: 'json',
    input: 'data',
    record: value,
    stored: n => [value(n)],
    numberOf: ({ n }: { n: number }) => n,
    flaws: {
      'not encodable': { record: n => ({ n, big: 1n }), code: INVALID },
      'too large': { record: n => padded(n, 2500), code: TOO_LARGE },
    },
  },
  entries: {
    encoding: 'json',
    input: 'entry',
    record: n => ({ data: value(n), headers: { n: String(n) } }),
    stored: n => [value(n)],
    numberOf: ({ data }: { data: { n: number } }) => data.n,
    flaws: {
      'too large': { record: n => ({ data: padded(n, 2500) }), code: TOO_LARGE },
      'not encodable': { record: n => ({ data: { n, big: 1n } }), code: INVALID },
      'version conflict': { record: (n, key) => ({ data: value(n), key, expectedVersion: 99 }), ...CONFLICT },
    },
  },
  arrays: {
    encoding: 'json',
    input: 'batch',
    record: n => [value(n), value(-n)],
    stored: n => [value(n), value(-n)],
    numberOf: ([first]: [{ n: number }]) => first.n,
    flaws: {
      'second entry not encodable': { record: n => [value(n), { big: 1n }], code: INVALID },
      'batch too large': { record: n => range(1, 3).map(() => padded(n, 1500)), code: 'WAL_BATCH_TOO_LARGE' },
    },
  },
  'batches that name their producer': {
    encoding: 'json',
    input: 'batch',
    record: (n, id) => named(id, n, { data: value(n) }, { data: value(-n) }),
    stored: n => [value(n), value(-n)],
    flaws: {
      'not encodable': { record: (n, id) => named(id, n, { data: { big: 1n } }), code: INVALID },
      'too large': { record: (n, id) => named(id, n, { data: padded(n, 2500) }), code: TOO_LARGE },
    },
  },
  'JSON lines': {
    ...JSON_LINES,
    encoding: 'json',
    flaws: {
      ...TEXT_FLAWS,
      'not JSON': { record: () => '{oops', code: INVALID },
      null: { record: () => 'null', code: INVALID },
    },
  },
  'JSON lines with a schema': {
    ...JSON_LINES,
    encoding: 'schema',
    flaws: {
      'refused by the schema': { record: n => `{"n":${n}}`, code: INVALID },
      'repeats a name': { record: n => `{"n":${n},"word":1,"word":2}`, code: INVALID },
      'not JSON': { record: () => '{oops', code: INVALID },
    },
  },
  'lines of text': {
    encoding: 'text',
    input: 'lines',
    record: n => word(n) + (n % 3 === 0 ? '\r' : ''),
    stored: n => [word(n)],
    numberOf: firstNumber,
    flaws: TEXT_FLAWS,
  },
  'lines of bytes': {
    encoding: 'bytes',
    input: 'lines',
    record: n => `${word(n)}\r`,
    stored: n => [Buffer.from(`${word(n)}\r`)],
    numberOf: firstNumber,
    flaws: LONG_LINES,
  },
} satisfies Record<string, Form>

/** The bytes of the lines arrive in these chunks. */
const CUTS = {
  whole: (all: Buffer) => [all],
  'by line': (all: Buffer) => cut(all, start => all.indexOf('\n', start) + 1 || all.length),
  'in halves': (all: Buffer) => cut(all, start => start + Math.ceil(all.length / 2)),
  // The long runs of 'x' would only take time.
  'by byte': (all: Buffer) =>
    cut(all, start => start + (all.includes('x'.repeat(500), start) && all[start] === 0x78 ? 499 : 1)),
  // This also splits the surrogate pairs.
  'as short strings': (all: Buffer) => (isUtf8(all) ? String(all).match(/x{100,}|.{1,2}/gs)! : [all]),
  'by 37 bytes': (all: Buffer) => cut(all, start => start + 37),
}

function cut(all: Buffer, endOf: (start: number) => number): Buffer[] {
  const chunks: Buffer[] = []
  for (let start = 0; start < all.length; start = endOf(start)) chunks.push(all.subarray(start, endOf(start)))
  return chunks
}

/** The numbers of the bad records. The second one has the next flaw of the form, which another step may find. */
const BAD_RECORDS = [[], [1], [2], [5], [5, 6], [4, 7], [RECORDS]] as number[][]

export const INPUTS = namesOf(FORMS).flatMap(form => {
  const { input, flaws, numberOf }: Form = FORMS[form]
  return product({
    form: [form],
    flaw: namesOf(flaws),
    bad: BAD_RECORDS,
    onInvalid: ['absent', 'skips', 'throws'],
    producer: numberOf === undefined ? (['named'] as const) : (['none', 'numbered', 'contiguous'] as const),
    history: ['new', 'resumed', 'resumed with another input', 'lacks a sequence'],
    hasKey: [false, true],
    cut: input === 'lines' ? namesOf(CUTS) : [undefined],
    lastLine: input === 'lines' ? (['whole', 'keep', 'drop', 'error'] as const) : [undefined],
  }).filter(({ history, producer, bad, onInvalid }) => {
    if (history === 'new') return true
    if (history === 'lacks a sequence')
      return producer !== 'none' && producer !== 'numbered' && ['', '2', '5,6'].includes(bad.join())
    return producer !== 'none' && (!(bad[0]! <= RESUMED_AFTER) || (onInvalid === 'skips' && form !== 'entries'))
  })
})

export type Input = (typeof INPUTS)[number]

function flawOf({ form, flaw, bad }: Input, n: number): Flaw | undefined {
  const { flaws }: Form = FORMS[form]
  const names = Object.keys(flaws)
  return bad.includes(n) ? flaws[names[(names.indexOf(flaw) + bad.indexOf(n)) % names.length]!] : undefined
}

function recordOf(input: Input, n: number, id: string): unknown {
  const number = input.history === 'lacks a sequence' && n >= MISSING_SEQUENCE ? n + 1 : n
  return (flawOf(input, n) ?? FORMS[input.form]).record(number, id)
}

/** What an earlier run of the producer has sent, or undefined if there was none. */
export function earlierChunksOf(input: Input, id: string): unknown[] | undefined {
  if (input.history === 'resumed') return chunksOf(input, id, RESUMED_AFTER)
  if (input.history !== 'resumed with another input') return undefined
  return chunksOf(input, id, RESUMED_AFTER, record =>
    typeof record === 'string' ? record.replace('é', 'e') : JSON.parse(JSON.stringify(record).replace('é', 'e')),
  )
}

/** What the source emits, up to the record `last`. */
export function chunksOf(
  input: Input,
  id: string,
  last = RECORDS,
  changeLast = (record: unknown) => record,
): unknown[] {
  const records = range(1, last).map(n => recordOf(input, n, id))
  records.push(changeLast(records.pop()))
  if (input.cut === undefined) return records
  const all = Buffer.concat(records.flatMap(line => [Buffer.from(line as string), Buffer.from('\n')]))
  return CUTS[input.cut](last === RECORDS && input.lastLine !== 'whole' ? all.subarray(0, -1) : all)
}

/** The options of the stream. Its `onInvalid` adds to `diverted`. */
export function optionsOf(input: Input, id: string, diverted: string[]): object {
  const form: Form = FORMS[input.form]
  const producers = { numbered: { id }, contiguous: { id, sequence: form.numberOf, contiguous: true } }
  const onInvalid = (error: Error) => {
    diverted.push(describeError(error)!)
    if (input.onInvalid === 'throws') throw error
  }
  return {
    input: form.input,
    ...(input.hasKey && { key: id }),
    ...(input.producer in producers && { producer: producers[input.producer as 'numbered'] }),
    ...(input.onInvalid !== 'absent' && { onInvalid }),
    ...(input.lastLine && { maxLineBytes: MAX_LINE_BYTES }),
    ...(input.lastLine && input.lastLine !== 'whole' && { unterminated: input.lastLine }),
  }
}

/** The code, and the record that the error names. Its message must not name another one, or name it twice. */
export function describeError(error: Error | undefined): string | undefined {
  if (error === undefined) return undefined
  const { code, line, chunk, message } = error as Error & { code?: string; line?: number; chunk?: number }
  const name = line === undefined ? `Record ${chunk}` : `Line ${line}`
  // Here a batch counts as one record.
  const named = message.replace(/^Batch(?= \d+:)/, 'Record').match(/(Line|Record) \d+/g)
  const isConsistent = (line ?? chunk) !== undefined && ['', name].includes(named?.join() ?? '')
  return isConsistent ? `${code} at ${name}` : `${code}: ${message}`
}

export function expectedOf(input: Input) {
  const { lastLine, onInvalid, history } = input
  let skippedChunks = 0
  const stored: unknown[] = []
  const diverted: string[] = []
  const outcome = (error?: string) => ({ error, stored, diverted, skippedChunks })

  for (const n of range(1, RECORDS)) {
    const at = `at ${lastLine === undefined ? 'Record' : 'Line'} ${n}`
    const flaw = flawOf(input, n)
    if (n === RECORDS && (lastLine === 'drop' || lastLine === 'error')) {
      // Without `onInvalid`, the splitter does not wait for the end of a line that is too long already.
      if (flaw === LONG_LINES['longer than maxLineBytes'] && onInvalid === 'absent')
        return outcome(`${TOO_LARGE} ${at}`)
      return outcome(lastLine === 'error' ? `${INVALID} ${at}` : undefined)
    }
    if (flaw === undefined) {
      if (history === 'lacks a sequence' && n === MISSING_SEQUENCE) return outcome(`WAL_MISMATCH ${at}`)
      if (history === 'resumed with another input' && n === RESUMED_AFTER) return outcome(`WAL_MISMATCH ${at}`)
      if (history.startsWith('resumed') && n <= RESUMED_AFTER) skippedChunks++
      else stored.push(...FORMS[input.form].stored(n))
      continue
    }
    if (onInvalid !== 'absent' && !flaw.isFatal) diverted.push(`${flaw.code} ${at}`)
    if (onInvalid !== 'skips' || flaw.isFatal) return outcome(`${flaw.code} ${at}`)
  }
  return outcome()
}

export function unterminatedBytesOf(input: Input): number {
  return input.lastLine === undefined || input.lastLine === 'whole'
    ? 0
    : Buffer.byteLength(recordOf(input, RECORDS, '') as string)
}
