import { Observable, type OperatorFunction, type Subscriber, type Subscription, takeWhile } from 'rxjs'
import type { Log } from '../../core/backend.js'
import { logClosed, WalError } from '../../core/errors.js'
import { internalsOf } from '../../core/internals.js'
import type { Cursor, Entry, Wal, WalReader } from '../../core/types.js'
import { Delivery, endWith } from './delivery.js'

/**
 * Appends what the source emits, and emits the entries once they are committed, as they read back, in order. Completes when the
 * source has and all are out; an error of the source comes after the entries before it. Unsubscribing stops it; what was appended
 * stays. A source that emits faster than the log commits fills memory: pace it, or use `wal.transform()`.
 */
export function appendTo<T, In>(wal: Wal<T, In>): OperatorFunction<In, Entry<T>> {
  // A follower has no calls that write.
  if (typeof (wal as Partial<Wal<T, In>>).append !== 'function') throw readOnly(wal.directory)
  return source =>
    new Observable(subscriber => {
      const entries = new EntryFinder(wal)
      const appending = new Appending(wal, source, () => entries.cuts)
      subscriber.add(() => {
        appending.stop()
        entries.close()
      })
      endWith(emitAppended(appending, entries, subscriber), subscriber)
    })
}

function readOnly(directory: string): WalError {
  const message = `appendTo() writes, and the log in ${directory} is only followed here. Give it the log in the process that has opened it with openWal.`
  return new WalError('WAL_READ_ONLY', message)
}

async function emitAppended<T, In>(
  appending: Appending<In>,
  entries: EntryFinder<T>,
  subscriber: Subscriber<Entry<T>>,
): Promise<void> {
  const delivery = new Delivery(subscriber)
  for (let batch = await appending.take(); batch; batch = await appending.take()) {
    for (const { append, cuts } of batch) {
      const index = await append
      if (subscriber.closed) return
      const entry = await entries.find(index, cuts)
      if (subscriber.closed) return
      const pause = delivery.emit(entry)
      if (pause) await pause
    }
  }
}

/** An entry on its way, and how often the log had been cut when it was accepted. */
interface Appended {
  readonly append: Promise<number>
  readonly cuts: number
}

/** The source's data on their way into the log. */
class Appending<In> {
  readonly #wal: Wal<unknown, In>
  readonly #cuts: () => number
  readonly #source: Subscription
  #appends: Appended[] = []
  /** Set once nothing more is appended. */
  #end: { readonly error: unknown } | 'complete' | undefined
  #wake: () => void = () => undefined

  constructor(wal: Wal<unknown, In>, source: Observable<In>, cuts: () => number) {
    this.#wal = wal
    this.#cuts = cuts
    // takeWhile stops a synchronous source too, at the first data that the log refuses.
    this.#source = source.pipe(takeWhile(data => this.#append(data))).subscribe({
      error: error => this.#finish({ error }),
      complete: () => this.#finish('complete'),
    })
  }

  /** What was appended since the last call, at least one; undefined when the source has completed. Rejects with its error. */
  async take(): Promise<Appended[] | undefined> {
    while (this.#appends.length === 0 && this.#end === undefined) {
      await new Promise<void>(resolve => {
        this.#wake = resolve
      })
    }
    const appends = this.#appends
    this.#appends = []
    if (appends.length > 0) return appends
    if (typeof this.#end === 'object') throw this.#end.error
    return undefined
  }

  stop(): void {
    this.#source.unsubscribe()
    this.#finish('complete')
  }

  /** False when the log has refused it: what it accepts moves `lastIndex` within the call. */
  #append(data: In): boolean {
    const { lastIndex } = this.#wal
    const append = this.#wal.append(data)
    // Its failure is told in its turn, which may be later; until then it must not count as unhandled.
    append.catch(() => undefined)
    this.#appends.push({ append, cuts: this.#cuts() })
    this.#wake()
    return this.#wal.lastIndex > lastIndex
  }

  #finish(end: { readonly error: unknown } | 'complete'): void {
    this.#end ??= end
    this.#wake()
  }
}

/** Finds committed entries by ascending index. */
class EntryFinder<T> {
  /** Where others have appended more than this meanwhile, a new cursor is cheaper than reading all of it. */
  static readonly #skip = 256
  readonly #wal: WalReader<T>
  readonly #leave: (() => void) | undefined
  #cursor: Cursor<T> | undefined
  /** Each time that entries were removed at the end: the last index that was left. */
  readonly #kept: number[] = []

  constructor(wal: WalReader<T>) {
    this.#wal = wal
    const log = internalsOf(wal)?.log as Partial<Log<T>> | undefined
    this.#leave = log?.onTakeBack?.(lastIndex => {
      this.#kept.push(lastIndex)
      // It may have handed out what is gone. Another one goes on.
      void this.#cursor?.return?.()
      this.#cursor = undefined
    })
  }

  /** How often entries were removed at the end. */
  get cuts(): number {
    return this.#kept.length
  }

  /** `cuts`: how often when the entry was accepted. After more of them another entry may have its index. */
  async find(index: number, cuts: number): Promise<Entry<T>> {
    for (;;) {
      const kept = Math.min(...this.#kept.slice(cuts))
      if (index > kept) throw takenBack(index, kept)
      const cursor = this.#cursorBefore(index)
      const { value: entry, done } = await cursor.next()
      if (cursor !== this.#cursor) continue
      if (done) throw logClosed(this.#wal.directory, `Entry ${index} is committed and was not read back.`)
      if (entry.index === index) return entry
    }
  }

  close(): void {
    this.#leave?.()
    void this.#cursor?.return?.()
  }

  #cursorBefore(index: number): Cursor<T> {
    if (this.#cursor === undefined || index - this.#cursor.nextIndex > EntryFinder.#skip) {
      void this.#cursor?.return?.()
      this.#cursor = this.#wal.tail(index)
    }
    return this.#cursor
  }
}

function takenBack(index: number, kept: number): WalError {
  const message = `Entry ${index} was removed by truncateAfter or reset before it had come out of appendTo().`
  return new WalError('WAL_TRUNCATED', message, { index, firstIndex: kept + 1, lastIndex: index, lost: 'after' })
}
