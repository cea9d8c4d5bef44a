// Several views of scanLog() on a writer and a follower, whose subscribers come and go. The rules:
//
// - Each state that is emitted or saved has every entry up to the end of a batch, once and in order.
// - A subscriber's first state has every entry that was committed before it subscribed.
// - A hold moves only to a durable snapshot, and the log keeps what the snapshots need.
// - A view fails only for a cause that has occurred, and leaves no timer behind.
// - Once the faults end, each view catches up and saves, and a full log resumes without waiting for the interval.
import { followWal, json, openWal, type Wal, type WalFollower } from '../../../../src/index.js'
import { fakeLogger } from '../../../helpers/fake-logger.js'
import { Random } from '../random.js'
import type { Application, Run, Scenario } from '../run.js'
import { clock, MINUTE, productTimers, SECOND, sleep } from '../time.js'
import { Disk } from '../world/disk.js'
import { DAMAGED, folderOf, LOG, snapshotFiles } from './files.js'
import { History, type Payload } from './history.js'
import {
  type Action,
  type Appends,
  type Exit,
  generate,
  KEYS,
  type Key,
  type Plan,
  RARE_SAVES_MS,
  REQUIRED,
} from './plan.js'
import { View } from './view.js'

const POLL_MS = 20
const PATIENCE_MS = 2 * MINUTE
/** Long enough for the I/O that has begun to end. */
const SETTLE_MS = SECOND

export const scan: Application<Plan> = {
  weight: 2,
  generate,
  required: REQUIRED,
  isValid: ({ views, steps }) =>
    views.length > 0 && steps.every(step => !('view' in step) || views.some(({ name }) => name === step.view)),
  run: (scenario, run) => new Program(scenario, run).run(),
}

class Program {
  readonly #plan: Plan
  readonly #run: Run
  readonly #random: Random
  readonly #disk: Disk
  readonly #history = new History()
  readonly #revisions = new Map<string, number>()
  /** The views whose newest snapshot a step has made unusable. Retention may have deleted what the older one needs. */
  readonly #endangered = new Set<string>()
  #wal!: Wal<Payload>
  #follower: WalFollower<Payload> | undefined
  #views: View[] = []
  /** One write runs at a time, so that the model can take back one that is refused. */
  #isWriting = false
  /** A fault that has not fired by the next healing never does. */
  #healings = 0
  /** The log can no longer reproduce the states before this index, so no truncation returns to one. */
  #compactedIndex = 0

  constructor(scenario: Plan & Scenario, run: Run) {
    this.#plan = scenario
    this.#run = run
    this.#random = new Random(scenario.seed)
    this.#disk = new Disk(scenario.seed, scenario.diskLatencyMs ?? 0)
  }

  async run(): Promise<void> {
    await this.#start()
    const ending: Plan['steps'] = [{ do: 'restart', exit: 'crash' }, { do: 'heal' }]
    for (const step of [...this.#plan.steps, ...ending]) {
      if (step.pauseMs !== undefined) await sleep(step.pauseMs)
      this.#run.trace(step, this.#describeLog())
      await this.#perform(step)
      if (this.#run.alarms.size > 0) return
    }
    await this.#stop('close')
  }

  async #perform(action: Action): Promise<void> {
    switch (action.do) {
      case 'append':
        return this.#startWriting(() => this.#append(action))
      case 'deleteKey':
        return this.#startWriting(() => this.#deleteKey(action.key))
      case 'rotate':
        // A full or closing log refuses it.
        return void this.#wal.rotate().catch(() => {})
      case 'compact':
        return this.#compact()
      case 'truncateAfter':
        return this.#truncateAfter(action.batches)
      case 'subscribe':
        return void this.#view(action.view).subscribe(action.style)
      case 'unsubscribe':
        return this.#view(action.view).unsubscribe(action.count)
      case 'failEvolve':
        this.#view(action.view).entriesUntilError = action.count
        return
      case 'failSave':
        return this.#failSave(action.view, action.count)
      case 'failLog':
        return this.#failLog()
      case 'fillDisk':
        for (const view of this.#views) view.expectedErrors.add('WAL_NO_SPACE')
        return this.#disk.fill(action.bytes, clock.now + action.forMs)
      case 'changeRevision':
        return this.#restart('close', () => this.#changeRevision(action.view))
      case 'damageSnapshot':
        return this.#restart('close', () => this.#damageSnapshot(action.view))
      case 'restart':
        return this.#restart(action.exit)
      case 'heal':
        return this.#heal()
    }
  }

  // ---- the process

  async #start(): Promise<void> {
    const { sync, retention, views } = this.#plan
    const { fileSystem } = this.#disk
    const { logger, lines: logLines } = fakeLogger()
    const common = { encoding: json<Payload>(), fileSystem, logger }
    this.#wal = await openWal(LOG, {
      ...common,
      sync,
      retention: retention && { ...retention, holdForConsumers: views.map(({ name }) => name) },
      segmentMaxBytes: 32 * 1024,
    })
    this.#history.cutAfter(this.#wal.lastIndex)
    this.#isWriting = false
    if (views.some(view => view.isOnFollower))
      this.#follower = await followWal(LOG, { ...common, pollIntervalMs: POLL_MS })

    this.#views = views.map(plan => {
      const log = plan.isOnFollower ? this.#follower! : this.#wal
      const revision = this.#revisions.get(plan.name) ?? 0
      return new View(plan, {
        run: this.#run,
        history: this.#history,
        fileSystem,
        log,
        writer: this.#wal,
        logLines,
        revision,
      })
    })
    for (const view of this.#views) {
      if (this.#endangered.has(view.plan.name)) view.expectedErrors.add('WAL_TRUNCATED')
      if (view.plan.queriesAtCommit) this.#wal.on('commit', () => view.subscribe('query'))
      if (view.plan.atStart) view.subscribe(view.plan.atStart)
    }
  }

  async #stop(exit: Exit): Promise<void> {
    if (exit === 'close') await this.#close()
    else this.#disk.crash(exit, this.#random.below(1000))
    await sleep(SETTLE_MS)
    if (exit === 'close' && productTimers().length > 0) this.#run.alarm('scan:leaked-timer')
    // This also cancels the timers that a crashed process has started since.
    this.#disk.crash('kill', 0)
    this.#disk.fileSystem.capacityBytes = Infinity
  }

  async #close(): Promise<void> {
    for (const view of this.#views) view.expectedErrors.add('WAL_CLOSED')
    // close() rejects if the log has failed, or a full disk has kept it from storing something.
    await Promise.allSettled([this.#wal.close(), this.#follower?.close()])
    await this.#until('subscriptions-end', () => !this.#views.some(view => view.hasSubscribers))
  }

  async #restart(exit: Exit, meanwhile?: () => void): Promise<void> {
    await this.#stop(exit)
    meanwhile?.()
    await this.#start()
  }

  // ---- writes

  /** The write runs beside the following steps. */
  #startWriting(write: () => Promise<void>): void {
    if (this.#isWriting) return
    this.#isWriting = true
    const { fileSystem } = this.#disk
    void write()
      .catch(error => {
        // In these cases, the next start finds out what was stored.
        if (fileSystem.crashed || error.code === 'WAL_CLOSED') return
        if (error.code !== 'WAL_NO_SPACE') throw error
        this.#history.cutAfter(this.#wal.lastIndex)
      })
      .finally(() => (this.#isWriting = false))
  }

  async #append({ batches, entries, bytes }: Appends): Promise<void> {
    const padding = 'x'.repeat(bytes)
    for (let count = 0; count < batches; count++) {
      const batch = Array.from({ length: entries }, (_, n) => {
        const payload = this.#history.add(this.#random.pick(...KEYS), { endsBatch: n === entries - 1 })
        return { key: payload.key, data: { ...payload, padding } }
      })
      await this.#wal.appendEntries(batch)
    }
  }

  async #deleteKey(key: Key): Promise<void> {
    await this.#wal.deleteKey(key, this.#history.add(key, { isDeletion: true }))
  }

  async #compact(): Promise<void> {
    await this.#heal()
    this.#compactedIndex = this.#history.last.index
    await this.#wal.compact()
  }

  async #truncateAfter(batches: number): Promise<void> {
    if (this.#isWriting || this.#wal.status !== 'open' || clock.now <= this.#disk.fullUntil) return
    const index = this.#history.indexBefore(batches, Math.max(this.#wal.firstIndex - 1, this.#compactedIndex))
    for (const view of this.#views) {
      view.expectedErrors.add('WAL_TRUNCATED')
      view.truncatingAfter = Math.min(view.truncatingAfter, index)
      this.#endanger(view.plan.name)
    }
    try {
      await this.#wal.truncateAfter(index)
      this.#history.cutAfter(index)
    } catch (error) {
      if (Object(error).code !== 'WAL_INDEX_OUT_OF_RANGE') throw error // Otherwise retention came first.
    }
    for (const view of this.#views) if (!view.plan.isOnFollower) view.truncatingAfter = Infinity
  }

  // ---- faults

  /** Fails one operation on the view's snapshots, or on the checkpoint of its hold. */
  #failSave(name: string, nth: number): void {
    const healings = this.#healings
    this.#view(name).expectedErrors.add('WAL_IO')
    this.#disk.fileSystem.failNth(nth, {
      applied: this.#random.chance(0.3),
      filter: ({ path }) => healings === this.#healings && path.includes(name),
    })
  }

  /** Fails the fsync of a segment. Each subscriber of the writer's views must learn of that. */
  async #failLog(): Promise<void> {
    await this.#heal()
    for (const view of this.#views) view.expectedErrors.add('WAL_FAILED')
    await this.#disk.failSyncDuring(`${LOG}/0`, async () => {
      await this.#append({ batches: 1, entries: 3, bytes: 0 })
      await this.#wal.sync()
    })
    if (this.#wal.status !== 'failed') return
    const ofWriter = this.#views.filter(view => !view.plan.isOnFollower)
    await this.#until('failure-is-reported', () => !ofWriter.some(view => view.hasSubscribers))
    await this.#restart('close')
  }

  #changeRevision(name: string): void {
    this.#revisions.set(name, (this.#revisions.get(name) ?? 0) + 1)
    this.#endanger(name)
  }

  #damageSnapshot(name: string): void {
    const { fileSystem } = this.#disk
    const newest = snapshotFiles(fileSystem, folderOf(this.#view(name).plan)).at(-1)
    if (newest === undefined) return
    fileSystem.place(newest.path, DAMAGED)
    this.#endanger(name)
  }

  #endanger(name: string): void {
    if (this.#plan.retention) this.#endangered.add(name)
  }

  // ---- healing

  /** Ends the faults. Every view must then reach the end of the log, and no error is expected any more. */
  async #heal(): Promise<void> {
    this.#healings++
    for (const view of this.#views) view.entriesUntilError = Infinity
    await sleep(Math.max(0, this.#disk.fullUntil - clock.now) + SETTLE_MS)
    for (const view of this.#views) await this.#revive(view)

    await this.#until('log-resumes', () => !this.#isWriting && this.#wal.status === 'open')
    await this.#wal.sync()
    const { last } = this.#history
    for (const view of this.#views) {
      await this.#until('view-catches-up', () => view.emitted === last)
      if (view.plan.saveIntervalMs < RARE_SAVES_MS) await this.#until('view-saves', () => view.isSavedOnlyAt(last))
    }
    if (!this.#plan.retention && this.#wal.firstIndex > 1) this.#run.alarm('scan:entries-deleted', this.#describeLog())
  }

  /** Gives the view a subscriber. If it has rightly lost its state, the model stands in for a backup. */
  async #revive(view: View): Promise<void> {
    if (this.#endangered.delete(view.plan.name) && !(await this.#answers(view))) {
      const { index, id, hashes } = this.#history.at(this.#wal.committedIndex)!
      await view.snapshots.save(this.#wal, index, { id, hashes })
    }
    view.expectedErrors.clear()
    view.truncatingAfter = Infinity
    view.subscribe('plain')
    await this.#answers(view)
  }

  async #answers(view: View): Promise<boolean> {
    view.emitted = undefined
    const query = view.subscribe('query')
    await this.#until('query-ends', () => query.closed)
    return view.emitted !== undefined
  }

  async #until(what: string, condition: () => boolean): Promise<void> {
    const deadline = clock.now + PATIENCE_MS
    while (!condition() && this.#run.alarms.size === 0) {
      if (clock.now > deadline) this.#run.alarm(`scan:never:${what}`, this.#describeLog())
      await sleep(POLL_MS)
    }
  }

  #view(name: string): View {
    return this.#views.find(({ plan }) => plan.name === name)!
  }

  #describeLog(): string {
    const { status, firstIndex, committedIndex } = this.#wal
    return `the log is ${status}, from ${firstIndex} to ${committedIndex}`
  }
}
