import type { EventEmitter } from 'node:events'
import type { Transform, Writable } from 'node:stream'
import type { BackupOptions, LogBackend } from '../core/backend.js'
import { assertSupports } from '../core/capabilities.js'
import { WalError } from '../core/errors.js'
import type {
  AppendOptions,
  BackupReport,
  BatchOptions,
  EntryInput,
  EntryOptions,
  IndexRange,
  RecoveryReport,
  SegmentInfo,
  StreamInputOptions,
  WaitOptions,
  WalEvents,
  WalStats,
  WalTransaction,
} from '../core/types.js'
import { checkArgument, checkOptions, type OptionRules, rules, show, wrongType } from '../core/validate.js'
import { transform } from '../streams/transform.js'
import { writable } from '../streams/writable.js'
import { abortable } from '../util/abort.js'
import { type ReaderLog, WalReaderImpl } from './reader.js'
import { type TransactionLimits, Transactions } from './transaction.js'

const stampRules = { term: rules.term, timestamp: rules.timestamp, headers: rules.headers }
const batchRules = { expectedLastIndex: rules.index, signal: rules.signal }
const appendRules = { ...stampRules, ...batchRules }
const submitRules = { ...stampRules, expectedLastIndex: rules.index }
const backupRules = { signal: rules.signal, onProgress: rules.function }

export interface WalConfig<Out, In> {
  recoveryReport: RecoveryReport
  /** Defaults of transactions. */
  transaction: TransactionLimits
  createLog: (events: EventEmitter<WalEvents>) => ReaderLog<Out, LogBackend<Out, In>>
}

/** What `openWal` gives: the user's side of a log. Holds no state of the log itself. */
export class WalImpl<Out, In> extends WalReaderImpl<Out> {
  readonly #log: LogBackend<Out, In>

  readonly #transactions: Transactions<In>

  constructor({ recoveryReport, transaction, createLog }: WalConfig<Out, In>) {
    let log: LogBackend<Out, In> | undefined
    super({
      recoveryReport,
      createLog: events => {
        const created = createLog(events)
        log = created.log
        return created
      },
    })
    this.#log = log!
    this.#transactions = new Transactions(this.#log, transaction)
  }

  get writableNeedDrain(): boolean {
    return this.#log.writableNeedDrain
  }

  // ---- writing

  append(data: In, options?: AppendOptions): Promise<number> {
    if (options === undefined) return this.#log.append(data)
    return this.#accepting('append()', options, appendRules, () => this.#log.append(data, options))
  }

  submit(data: In, options?: EntryOptions & { expectedLastIndex?: number }): number {
    // Asked here: most are submitted without options, and what a submit costs is counted in nanoseconds.
    if (options !== undefined) checkOptions('submit()', options, submitRules)
    if (this.writableNeedDrain) {
      const message = `More than highWaterMark bytes are accepted and not committed in ${this.directory}. Await drained(), then go on.`
      throw new WalError('WAL_BACKPRESSURE', message)
    }
    return this.#log.accept(data, options)
  }

  appendSync(data: In, options?: EntryOptions & { expectedLastIndex?: number }): number {
    assertSupports(this.#log, 'appendSync')
    checkOptions('appendSync()', options, submitRules)
    return this.#log.appendSync(data, options)
  }

  appendBatch(data: readonly In[], options: AppendOptions = {}): Promise<IndexRange> {
    return this.#accepting('appendBatch()', options, appendRules, () => {
      const entries = asArray('appendBatch()', data).map(one => stamped(one, options))
      return this.#log.appendBatch(entries, options)
    })
  }

  appendEntries(entries: readonly EntryInput<In>[], options: BatchOptions = {}): Promise<IndexRange> {
    return this.#accepting('appendEntries()', options, batchRules, () =>
      this.#log.appendBatch(asEntries('appendEntries()', entries), options),
    )
  }

  transaction(options?: { timeoutMs?: number; maxEntries?: number }): WalTransaction<In> {
    return this.#transactions.begin(options)
  }

  drained(options?: WaitOptions): Promise<void> {
    return this.held('drained()', options, () => this.#log.drained())
  }

  sync(options?: { signal?: AbortSignal }): Promise<void> {
    return this.waiting('sync()', options, () => {
      assertSupports(this.#log, 'sync')
      return this.#log.sync()
    })
  }

  writable(options?: StreamInputOptions): Writable {
    return writable(this.#log, options)
  }

  transform(options?: StreamInputOptions): Transform {
    return transform(this.#log, options)
  }

  // ---- the log as a whole

  async rotate(): Promise<SegmentInfo | undefined> {
    assertSupports(this.#log, 'rotate')
    return this.#log.rotate()
  }

  async truncateBefore(index: number): Promise<void> {
    assertSupports(this.#log, 'truncateBefore')
    return this.#log.truncateBefore(index)
  }

  async truncateAfter(index: number): Promise<void> {
    assertSupports(this.#log, 'truncateAfter')
    return this.#log.truncateAfter(index)
  }

  async reset(nextIndex: number): Promise<void> {
    assertSupports(this.#log, 'reset')
    return this.#log.reset(nextIndex)
  }

  async backup(directory: string, options?: BackupOptions): Promise<BackupReport> {
    assertSupports(this.#log, 'backup')
    checkOptions('backup()', options, backupRules)
    checkArgument('backup()', 'directory', directory, rules.directory)
    return this.#log.backup(directory, options)
  }

  resume(): Promise<void> {
    return this.#log.resume()
  }

  override stats(): WalStats {
    return { ...super.stats(), openTransactions: this.#transactions.open }
  }

  /** Runs what accepts entries at the call. Aborted later, nobody can say whether they will be stored: they stay accepted. */
  #accepting<R>(call: string, options: BatchOptions, known: OptionRules, accept: () => Promise<R>): Promise<R> {
    try {
      checkOptions(call, options, known)
      const { signal } = options
      if (signal?.aborted) return Promise.reject(signal.reason)
      const result = accept()
      const index = this.lastIndex
      return abortable(result, signal, cause => {
        const message = `The wait for entry ${index} was aborted. It stays accepted; waitForCommit(${index}) tells how it ends.`
        return new WalError('WAL_OUTCOME_UNKNOWN', message, { cause, index })
      })
    } catch (error) {
      return Promise.reject(error)
    }
  }
}

/** Not any iterable: a string would be taken apart, and whoever forgot the brackets would not hear of it. */
function asArray<T>(call: string, given: readonly T[]): readonly T[] {
  checkArgument(call, 'entries', given, rules.array)
  return given
}

function asEntries<In>(call: string, given: readonly EntryInput<In>[]): readonly EntryInput<In>[] {
  asArray(call, given)
  for (let i = 0; i < given.length; i++) {
    const entry: unknown = given[i]
    if (typeof entry === 'object' && entry !== null) continue
    throw wrongType(
      `Each of the entries of ${call} must be { data, term?, timestamp?, headers? }; entries[${i}] is ${show(entry)}`,
    )
  }
  return given
}

function stamped<In>(data: In, { term, timestamp, headers }: EntryOptions): EntryInput<In> {
  const entry: EntryInput<In> = { data }
  if (term !== undefined) entry.term = term
  if (timestamp !== undefined) entry.timestamp = timestamp
  if (headers !== undefined) entry.headers = headers
  return entry
}
