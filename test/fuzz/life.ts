import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { Writable } from 'node:stream'
import { setTimeout as sleep } from 'node:timers/promises'
import { openWal } from '../../src/api/open.js'
import { text } from '../../src/codec/encodings/encoding.js'
import { WalError } from '../../src/core/errors.js'
import type { CaughtUpMarker, Entry, EntryOptions, Wal, WalOptions } from '../../src/core/types.js'
import { observe } from '../../src/streams/rxjs/index.js'
import { type Change, isSame, type LogState, type ModelEntry, Oracle } from '../crash/oracle.js'
import { Violation } from '../crash/violation.js'
import { dataOf } from './data.js'
import { type Line, say } from './ledger.js'
import { isTight, type Program, type Step, sizeOf } from './program.js'

/** What may come of a call where files or space run out, or the log was closed under it. */
const LAWFUL: ReadonlySet<string> = new Set([
  'WAL_CLOSED',
  'WAL_FAILED',
  'WAL_NO_SPACE',
  'WAL_IO',
  'WAL_TRUNCATED',
  'WAL_BACKPRESSURE',
  'WAL_OUTCOME_UNKNOWN',
])

/** What was to be written may be there. */
function isUnknown(error: unknown): boolean {
  return error instanceof WalError && ['WAL_FAILED', 'WAL_OUTCOME_UNKNOWN'].includes(error.code)
}

function storedOf({ index, term, timestamp, data, transactionId, headers }: Entry<string>): ModelEntry {
  return { index, term, timestamp, data, transactionId, headers: headers && JSON.stringify(headers) }
}

export async function stateOf(wal: Pick<Wal<string>, 'firstIndex' | 'replay'>): Promise<LogState> {
  const { firstIndex } = wal
  const entries: ModelEntry[] = []
  try {
    for await (const entry of wal.replay()) entries.push(storedOf(entry))
  } catch (error) {
    // Retention has removed what was to be read next: all that is left is read anew.
    const hasRisen = error instanceof WalError && error.code === 'WAL_TRUNCATED' && wal.firstIndex > firstIndex
    if (!hasRisen) throw error
    return stateOf(wal)
  }
  return { firstIndex: entries[0]?.index ?? wal.firstIndex, entries }
}

const stamps = ({ term, timestamp, headers }: ModelEntry): EntryOptions => ({
  term,
  timestamp,
  ...(headers !== undefined && { headers: JSON.parse(headers) as Record<string, string> }),
})
const inputOf = (stored: ModelEntry) => ({ data: stored.data, ...stamps(stored) })
/** For every third entry none; what is in them is what two formats write in different ways. */
const headersOf = (a: number) => (a % 3 === 0 ? undefined : JSON.stringify({ n: `${a}`, 'ä"}': '\\\n,"commit":' }))

/** Runs a program against the real log and a model of it, and notes in a ledger what it does and what it is told. */
export class Life {
  readonly #directory: string
  readonly #program: Program
  readonly #ledger: number
  #oracle: Oracle
  #wal!: Wal<string>
  #id = 0
  #written = 0
  #pending = new Set<Promise<unknown>>()
  #violation: unknown
  /** The highest first index that was asked for and is not in the model. */
  #asked = 0
  #readers: Promise<unknown>[] = []

  constructor(directory: string, program: Program, ledger: number) {
    this.#directory = directory
    this.#program = program
    this.#ledger = ledger
    this.#oracle = new Oracle({ firstIndex: 1, entries: [] })
  }

  async run(): Promise<void> {
    try {
      await this.#open()
    } catch (error) {
      this.#excuse(error, 'open')
      if (this.#violation !== undefined) throw this.#violation
      return
    }
    const state = await stateOf(this.#wal)
    this.#oracle = new Oracle(state, this.#program.options.retention !== undefined)
    for (const step of this.#program.steps) {
      await this.#do(step).catch(error => this.#excuse(error, step.op))
      if (step.settles) await this.#settle()
      if (this.#violation !== undefined) throw this.#violation
    }
    await this.#settle()
    await this.#wal.close().catch(error => this.#excuse(error, 'close'))
    await Promise.all(this.#readers)
    if (this.#violation !== undefined) throw this.#violation
  }

  get #isPaused(): boolean {
    return this.#wal.status === 'paused'
  }

  async #open(): Promise<void> {
    const options: WalOptions = { ...this.#program.options }
    this.#wal = await openWal(this.#directory, { ...options, encoding: text() })
  }

  /** Lets pass what the circumstances explain. */
  #excuse(error: unknown, what: string): void {
    if (error instanceof WalError && LAWFUL.has(error.code)) {
      if (
        isTight(this.#program) ||
        !['WAL_FAILED', 'WAL_NO_SPACE', 'WAL_IO', 'WAL_OUTCOME_UNKNOWN'].includes(error.code)
      )
        return
    }
    this.#violation ??=
      error instanceof Violation ? error : new Violation(`${what}: ${(error as Error)?.stack ?? error}`)
  }

  async #settle(): Promise<void> {
    if (this.#wal.status === 'paused') return
    const { lastIndex, firstIndex } = this.#wal
    // What was submitted has no promise of its own.
    const submitted = lastIndex < firstIndex ? undefined : this.#wal.waitForCommit(lastIndex)
    const waiting = Promise.allSettled([...this.#pending, submitted])
    const late = Symbol('late')
    const wasOpen = this.#wal.status === 'open'
    const outcome = await Promise.race([waiting, sleep(20_000, late, { ref: false })])
    if (outcome === late && wasOpen && this.#wal.status === 'open')
      throw new Violation(`${this.#pending.size} calls did not settle within 20 s`)
  }

  #track(what: string, promise: Promise<unknown>, done: () => void = () => undefined): void {
    const settled: Promise<unknown> = promise
      .then(done, error => this.#excuse(error, what))
      .finally(() => this.#pending.delete(settled))
    this.#pending.add(settled)
  }

  /** Makes a call that changes the log; `isAccepted` is asked right behind it. */
  #change(change: Change, call: () => Promise<unknown> | undefined, isAccepted: () => boolean): void {
    const id = ++this.#id
    const note = (line: object) => say(this.#ledger, { id, ...line } as Line)
    note({ change })
    let made: Promise<unknown> | undefined
    try {
      made = call()
    } catch (error) {
      if (isUnknown(error)) this.#oracle.accept(change)
      else note({ refused: true })
      this.#excuse(error, change.kind)
      return
    }
    if (!isAccepted()) {
      note({ refused: true })
      if (made !== undefined) this.#track(change.kind, made)
      return
    }
    const number = this.#oracle.accept(change)
    const done = () => {
      note({ settled: true })
      this.#oracle.settle(number, { durable: false })
    }
    if (made !== undefined) this.#track(change.kind, made, done)
  }

  #entries(count: number, a: number, transactionId?: string): ModelEntry[] {
    const first = this.#wal.lastIndex + 1
    return Array.from({ length: count }, (_, i) => {
      const name = `${process.pid}.${++this.#written}:`
      const data = dataOf(name, sizeOf(a + i * 7, this.#program.largeEvery))
      const headers = headersOf(a + i)
      return { index: first + i, term: a % 3, timestamp: 1000 + (a % 977), data, transactionId, headers }
    })
  }

  #append(entries: ModelEntry[], call: () => Promise<unknown> | undefined): void {
    const last = entries.at(-1)!.index
    this.#change({ kind: 'append', entries }, call, () => this.#wal.lastIndex === last)
  }

  #random(a: number): number {
    const { firstIndex, committedIndex } = this.#wal
    return firstIndex + (a % Math.max(1, committedIndex - firstIndex + 1))
  }

  /** That an entry is what the model says, where the model still has that index. */
  #check(entry: Entry<string>): void {
    const { firstIndex, entries } = this.#oracle.current
    const expected = entries[entry.index - firstIndex]
    if (expected === undefined) return
    const { data, term, timestamp, headers } = storedOf(entry)
    const isRight = expected.data === data && expected.term === term && expected.timestamp === timestamp
    if (!isRight || expected.headers !== headers)
      throw new Violation(
        `entry ${entry.index} reads '${entry.data.slice(0, 24)}' (${entry.data.length}), not '${expected.data.slice(0, 24)}' (${expected.data.length})`,
      )
  }

  async #compare(): Promise<void> {
    await this.#settle()
    if (this.#wal.status !== 'open') return
    const found = await stateOf(this.#wal)
    const { firstIndex, entries } = this.#oracle.current
    const from = this.#oracle.headMayAdvance ? Math.max(firstIndex, found.firstIndex) : firstIndex
    const expected = { firstIndex: from, entries: entries.slice(from - firstIndex) }
    if (!isSame(expected, found))
      throw new Violation(
        `the log holds ${found.entries.length} entries from ${found.firstIndex} on, the model ${expected.entries.length} from ${from} on`,
      )
  }

  /** Follows with some reader to its end, beside everything else. */
  #read(what: string, entries: AsyncIterable<Entry<string>>): void {
    const reading = async () => {
      let next: number | undefined
      for await (const entry of entries) {
        if (next !== undefined && entry.index !== next)
          throw new Violation(`${what}: entry ${entry.index} after ${next - 1}`)
        next = entry.index + 1
      }
    }
    this.#readers.push(reading().catch(error => this.#excuse(error, what)))
  }

  async #do({ op, a, b }: Step): Promise<void> {
    const wal = this.#wal
    switch (op) {
      case 'append': {
        const [entry] = this.#entries(1, a)
        return this.#append([entry!], () => wal.append(entry!.data, stamps(entry!)))
      }
      case 'appendSync': {
        const [entry] = this.#entries(1, a)
        return this.#append([entry!], () => {
          if (wal.appendSync(entry!.data, stamps(entry!)) !== entry!.index || wal.committedIndex < entry!.index)
            throw new Violation(`appendSync of entry ${entry!.index} ended at ${wal.committedIndex}`)
          return Promise.resolve()
        })
      }
      case 'submit': {
        const [entry] = this.#entries(1, a)
        return this.#append([entry!], () => void wal.submit(entry!.data, stamps(entry!)))
      }
      case 'batch':
      case 'entries': {
        const entries = this.#entries(1 + (b % 9), a)
        return this.#append(entries, () => wal.appendEntries(entries.map(inputOf)))
      }
      case 'transaction': {
        if (wal.status !== 'open') return
        const transaction = wal.transaction()
        const entries = this.#entries(1 + (b % 5), a, transaction.id)
        for (const entry of entries) transaction.append(entry.data, stamps(entry))
        return this.#append(entries, () => transaction.commit())
      }
      case 'stream':
        return this.#stream(wal.writable({ input: 'entry' }), 1 + (b % 9), a)
      case 'transform': {
        const stream = wal.transform({ input: 'entry' })
        this.#read(op, stream as AsyncIterable<Entry<string>>)
        return this.#stream(stream, 1 + (b % 9), a)
      }
      default:
        return this.#alter({ op, a, b })
    }
  }

  /** What ends, cuts or opens something. */
  async #alter({ op, a, b }: Omit<Step, 'settles'>): Promise<void> {
    const wal = this.#wal
    // A cut that is under way counts already for those behind it.
    const firstIndex = Math.max(wal.firstIndex, this.#oracle.current.firstIndex, this.#asked)
    switch (op) {
      case 'sync':
        return this.#track(op, wal.sync())
      case 'rotate':
        return this.#track(op, wal.rotate())
      case 'truncateAfter': {
        const index = Math.max(firstIndex - 1, wal.lastIndex - (a % 6))
        if (this.#oracle.headMayAdvance && index < firstIndex + 2) return
        return this.#change(
          { kind: op, index },
          () => wal.truncateAfter(index),
          () => wal.lastIndex === index,
        )
      }
      case 'truncateBefore': {
        const { firstIndex: first } = this.#oracle.current
        const index = first + (a % Math.max(1, Math.min(8, wal.lastIndex - first + 2)))
        if (isTight(this.#program)) return this.#makeRoom(index)
        return this.#change(
          { kind: op, index },
          () => wal.truncateBefore(index),
          () => wal.status === 'open',
        )
      }
      case 'reset': {
        const nextIndex = wal.lastIndex + 1 + (a % 3)
        return this.#change(
          { kind: op, nextIndex },
          () => wal.reset(nextIndex),
          () => wal.status === 'open',
        )
      }
      case 'reopen':
      case 'closeUnderWay': {
        if (op === 'reopen') await this.#settle()
        await wal.close()
        await Promise.allSettled([...this.#pending])
        this.#asked = 0
        await this.#open()
        const found = await stateOf(this.#wal)
        this.#oracle.recover(found)
        say(this.#ledger, { id: ++this.#id, base: found })
        return
      }
      default:
        return this.#look(op, a, b)
    }
  }

  /** Where space runs out it may overtake what is held, as far as it reaches into what is written: no order of the calls tells how far. */
  #makeRoom(index: number): void {
    this.#asked = Math.max(this.#asked, index)
    say(this.#ledger, { id: ++this.#id, headMayAdvance: true })
    this.#oracle.headMayAdvance = true
    this.#track('truncateBefore', this.#wal.truncateBefore(index))
  }

  /** One entry after the other, each accepted before the next. */
  async #stream(stream: Writable, count: number, a: number): Promise<void> {
    stream.on('error', error => this.#excuse(error, 'stream'))
    for (let i = 0; i < count && this.#wal.status === 'open' && !stream.destroyed; i++) {
      const [entry] = this.#entries(1, a + i)
      const id = ++this.#id
      say(this.#ledger, { id, change: { kind: 'append', entries: [entry!] } })
      let isWritten = false
      stream.write(inputOf(entry!), () => (isWritten = true))
      // Where a disk is full a stream waits until there is room, and this program may never make any.
      while (!isWritten && !this.#isPaused) await sleep(1)
      if (!isWritten) stream.destroy(new WalError('WAL_NO_SPACE', 'The program goes on without the stream.'))
      if (this.#wal.lastIndex !== entry!.index) return say(this.#ledger, { id, refused: true })
      this.#oracle.accept({ kind: 'append', entries: [entry!] })
    }
    stream.end()
  }

  async #look(op: Step['op'], a: number, b: number): Promise<void> {
    const wal = this.#wal
    if (op === 'pause') return void (await sleep(a % 30))
    if (op === 'compare') return this.#compare()
    if (wal.committedIndex < wal.firstIndex) return
    const index = this.#random(a)
    if (op === 'get') this.#check(await wal.get(index))
    if (op === 'getSync') this.#check(wal.getSync(index))
    if (op === 'range')
      for (const entry of await wal.getRange(index, Math.min(wal.committedIndex, index + (b % 40)))) this.#check(entry)
    if (op === 'many') {
      const indexes = Array.from({ length: b % 12 }, (_, i) => this.#random(a + i * b))
      const found = await wal.getMany(indexes)
      if (found.some(({ index }, i) => index !== indexes[i])) throw new Violation('getMany gives other entries')
      for (const entry of found) this.#check(entry)
    }
    if (op === 'reverse') await this.#reverse(index, b)
    if (op === 'heads') {
      const filterMetadata = ({ index }: { index: number }) => index % 3 === 0
      for await (const entry of wal.replay({ from: index, filterMetadata })) {
        if (entry.index % 3 !== 0) throw new Violation(`filterMetadata has let entry ${entry.index} pass`)
        if (this.#pending.size === 0) this.#check(entry)
      }
    }
    if (op === 'marked') this.#read(op, unmarked(wal.tail({ from: index, markers: true })))
    if (op === 'replay')
      for await (const entry of wal.replay({ from: index, chunkMaxBytes: 100 + (b % 9000) }))
        if (this.#pending.size === 0) this.#check(entry)
    if (op === 'tail') this.#read(op, wal.tail({ from: index, copy: b % 2 === 0 }))
    if (op === 'readable') this.#read(op, wal.readable({ from: index, live: b % 2 === 0 }))
    if (op === 'observe')
      observe(wal, { from: index, live: false }).subscribe({ error: error => this.#excuse(error, op) })
    if (op === 'verify') await this.#verify()
    if (op === 'backup') await this.#backUp()
    if (op === 'consume') await this.#consume(b)
  }

  async #reverse(from: number, b: number): Promise<void> {
    const to = Math.min(this.#wal.committedIndex, from + (b % 300))
    let next = to
    for await (const entry of this.#wal.replay({ from, to, reverse: true, chunkMaxBytes: 100 + (b % 9000) })) {
      if (entry.index !== next--) throw new Violation(`reverse: entry ${entry.index} in the place of ${next + 1}`)
      if (this.#pending.size === 0) this.#check(entry)
    }
    if (next !== from - 1) throw new Violation(`reverse: ${to} down to ${from} ended at ${next + 1}`)
  }

  async #verify(): Promise<void> {
    const { ok, findings } = await this.#wal.verify()
    if (!ok && this.#wal.status === 'open')
      throw new Violation(`verify finds ${findings[0]!.kind}: ${findings[0]!.message}`)
  }

  async #backUp(): Promise<void> {
    const isAlone = this.#program.fate.diskBytes !== undefined
    const place = mkdtempSync(isAlone ? join(tmpdir(), 'walrus-fuzz-backup-') : `${this.#directory}-backup-`)
    try {
      const { lastIndex } = await this.#wal.backup(`${place}/copy`)
      const copy = await openWal(`${place}/copy`, { encoding: text() })
      const { entries } = await stateOf(copy)
      await copy.close()
      const last = entries.at(-1)?.index
      if (last !== undefined && last !== lastIndex) throw new Violation(`a backup to ${lastIndex} ends at ${last}`)
    } finally {
      rmSync(place, { recursive: true })
    }
  }

  async #consume(b: number): Promise<void> {
    const consumer = this.#wal.consumer(`c${b % 2}`)
    try {
      for await (const chunk of consumer.chunks({ chunkMaxEntries: 1 + (b % 7), signal: AbortSignal.timeout(50) })) {
        if (this.#pending.size === 0) for (const entry of chunk) this.#check(entry)
        void consumer.checkpoint().catch(error => this.#excuse(error, 'checkpoint'))
        break
      }
    } catch (error) {
      if (error instanceof WalError && error.code === 'WAL_TRUNCATED') consumer.seek('start')
      else if ((error as Error).name !== 'TimeoutError') throw error
    } finally {
      await consumer.close()
    }
  }
}

/** The entries of a tail with markers, of which none may be ahead of what came before it. */
async function* unmarked(items: AsyncIterable<Entry<string> | CaughtUpMarker>): AsyncGenerator<Entry<string>> {
  let last: number | undefined
  for await (const item of items) {
    if (!('marker' in item)) yield item
    else if (last !== undefined && item.index !== last)
      throw new Violation(`a marker at ${item.index} stands behind entry ${last}`)
    if (!('marker' in item)) last = item.index
  }
}
