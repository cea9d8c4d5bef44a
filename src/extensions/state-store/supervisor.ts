import { health } from '../../api/health.js'
import { logClosed, reasonOf, WalError } from '../../core/errors.js'
import { attachmentsOf, internalsOf } from '../../core/internals.js'
import type { HealthReport, ReadableWal } from '../../core/types/log.js'
import { show } from '../../core/validate.js'
import { onAbort } from '../../util/abort.js'
import { deferred } from '../../util/waiters.js'
import { type AttachedStateStore, attachedStateStores, loneChangelogWarning } from './attachment.js'
import { type Changelog, changedByOthers } from './changelog.js'
import type { Output } from './output.js'
import type { StoreLog } from './store-log.js'

/** Claims the logs of a store and watches them. It knows whether the store has failed, and reports that to health(). */
export class Supervisor implements AttachedStateStore {
  readonly kind = 'state store'
  compactedAt: number | undefined
  readonly #changelog: Changelog
  readonly #logs: readonly StoreLog[]
  /** By the name that reads them. */
  readonly #inputs = new Map<string, ReadableWal<unknown>>()
  /** By name, the calls of process() that were refused, and the log whose health reports each. */
  readonly #refusals = new Map<string, { readonly wal: ReadableWal<unknown>; readonly error: unknown }>()
  /** The logs whose health depends on the store. */
  readonly #attached = new Set<ReadableWal<unknown>>()
  readonly #cleanups: (() => void)[] = []
  readonly #fullListeners = new Set<(error: WalError) => void>()
  readonly #failed = new AbortController()
  #isServing = false

  /** Throws WAL_LOCKED if another store writes to one of the logs. */
  constructor(changelog: Changelog, output: Output | undefined) {
    this.#changelog = changelog
    this.#logs = output === undefined ? [changelog] : [changelog, output]
    for (const { wal } of this.#logs) assertUnclaimed(wal)

    const onPause = ({ error }: { error: WalError }) => {
      for (const log of this.#logs) log.checkSpace()
      for (const listener of this.#fullListeners) listener(error)
    }
    for (const { wal, log } of this.#logs) {
      this.#attach(wal)
      wal.on('pause', onPause)
      this.#cleanups.push(() => wal.off('pause', onPause))
      // Another process can now take the log over, so even reads would be stale.
      this.#cleanups.push(log.onEnd(error => this.fail(error ?? closedFirst(log.name))))
    }
    this.#cleanups.push(changelog.log.onTailTruncation(() => this.fail(changedByOthers(changelog.log.name))))
  }

  /** Also recognizes a follower or a shared log on the same files. */
  writesTo(other: ReadableWal<unknown>): boolean {
    return this.#logs.some(({ wal }) => wal.directory === other.directory && idOf(wal) === idOf(other))
  }

  isChangelog(wal: object): boolean {
    return wal === this.#changelog.wal
  }

  backupWarnings(wal: object): string[] {
    const hasOutput = this.#logs.length > 1
    return hasOutput && this.isChangelog(wal) ? [loneChangelogWarning(this.#changelog.log.name)] : []
  }

  /** A store serves from the end of its recovery until close() is called. */
  setServing(isServing: boolean): void {
    this.#isServing = isServing
    for (const log of this.#logs) log.setWaitsForSpace(isServing)
  }

  /** Lets another store use the logs. */
  release(): void {
    for (const cleanup of this.#cleanups) cleanup()
    for (const wal of this.#attached) attachmentsOf(wal).delete(this)
  }

  // ---- space

  /** Set while a log is full. */
  get spaceError(): WalError | undefined {
    return this.#logs.find(({ log }) => log.status === 'paused')?.spaceError
  }

  assertSpace(): void {
    const { spaceError } = this
    if (spaceError !== undefined) throw spaceError
  }

  onFull(listener: (error: WalError) => void): void {
    this.#fullListeners.add(listener)
  }

  /** Resolves when `work` does, or as soon as a log is full. `work` must not reject. */
  async waitUnlessFull(work: Promise<unknown>): Promise<void> {
    if (this.#isFull) return
    const full = deferred<WalError>()
    this.onFull(full.resolve)
    await Promise.race([work, full.promise])
    this.#fullListeners.delete(full.resolve)
  }

  get #isFull(): boolean {
    return this.spaceError !== undefined
  }

  // ---- failure

  /** Set once the logs may differ from the state in memory. */
  get failure(): { readonly error: unknown } | undefined {
    const { signal } = this.#failed
    return signal.aborted ? { error: signal.reason } : undefined
  }

  assertWorking(): void {
    this.#failed.signal.throwIfAborted()
  }

  /** Returns a function that unsubscribes. */
  onFailure(listener: () => void): () => void {
    return onAbort(this.#failed.signal, listener)
  }

  /** Returns the first failure, which explains the later ones. */
  fail(error: unknown): unknown {
    if (this.failure !== undefined) return this.failure.error
    this.#failed.abort(error)
    for (const log of this.#logs) log.interrupt(error)

    // A log reports its own failure, and closing one is no fault.
    const hasLogEnded = this.#logs.some(({ isOpen }) => !isOpen)
    const { wal } = this.#changelog
    if (this.#isServing && !hasLogEnded)
      internalsOf(wal)!.logger?.error({ log: wal.directory, error }, 'state store failed')
    return error
  }

  // ---- health

  /** The inputs that are still open, by the name that reads them. */
  get inputs(): ReadonlyMap<string, ReadableWal<unknown>> {
    return new Map([...this.#inputs].filter(([, { status }]) => status !== 'closed'))
  }

  attachInput(name: string, input: ReadableWal<unknown>): void {
    this.#refusals.delete(name)
    this.#attach(input)
    this.#inputs.set(name, input)
  }

  /** Fails health() until process() starts with that name. `input` is undefined if the caller has passed no log. */
  recordRefusal(name: string, input: ReadableWal<unknown> | undefined, error: unknown): void {
    const wal = input === undefined || input.status === 'closed' ? this.#changelog.wal : input
    this.#refusals.set(name, { wal, error })
    this.#attach(wal)
  }

  /** Makes the health of the store and that of a log depend on each other, until one of them is closed. */
  #attach(wal: ReadableWal<unknown>): void {
    for (const [name, { status }] of this.#inputs) if (status === 'closed') this.#inputs.delete(name)
    for (const known of this.#attached)
      if (known.status === 'closed' && !this.writesTo(known)) this.#attached.delete(known)
    this.#attached.add(wal)
    attachmentsOf(wal).add(this)
  }

  problems(wal: object): string[] {
    const store = `The state store in ${this.#changelog.log.name}`
    if (this.failure !== undefined)
      return [`${store} has failed, and must be closed and reopened: ${reasonOf(this.failure.error)}.`]
    return [...this.#refusals]
      .filter(([, refusal]) => refusal.wal === wal)
      .map(([name, { error }]) => `${store} has refused to process ${show(name)}: ${reasonOf(error)}.`)
  }

  health(): HealthReport {
    if (!this.#isServing) return { ok: false, status: 'closed', reasons: ['The state store is closed.'] }
    if (this.failure !== undefined) return { ok: false, status: 'failed', reasons: this.problems(this.#changelog.wal) }

    const reasons = [...this.#attached]
      .filter(({ status }) => status !== 'closed')
      .flatMap(wal => health(wal).reasons.map(reason => `${wal.directory}: ${reason}`))
    return { ok: reasons.length === 0, status: this.#isFull ? 'paused' : 'open', reasons }
  }
}

function idOf(wal: object): string {
  return internalsOf(wal)!.history.logId
}

/** A log has one writer, so every store that could write to it is attached to this object. */
function assertUnclaimed(wal: ReadableWal<unknown>): void {
  if (!attachedStateStores(wal).some(store => store.writesTo(wal))) return
  const message = `Another state store writes to ${wal.directory}. Close it first, or give each store its own changelog and output.`
  throw new WalError('WAL_LOCKED', message)
}

function closedFirst(logName: string): WalError {
  return logClosed(logName, 'Close a state store before its logs.')
}
