// Several views of scanLog() on a writer and a follower, whose subscribers come and go. The rules:
//
// - Each state that is emitted or saved has every entry up to the end of a batch, once and in order.
// - A subscriber's first state has every entry that was committed before it subscribed.
// - A hold moves only to a durable snapshot, and the log keeps what the snapshots need.
// - A view fails only for a cause that has occurred, and leaves no timer behind.
// - Once the faults end, each view catches up and saves, and a full log resumes without waiting for the interval.
// - After close(), a snapshot has every entry that a subscriber has seen. A view that cannot save says so.
// - A fast source causes a save after 50,000 entries, and not before.
// - A full disk postpones a save, and truncateBefore() never passes what a view has not saved.
// - A backup and an archive restore each view exactly, or name it as lost. See copies.ts.
// - A migration converts each state once, and needs no deleted entry. The old code finds its last snapshot for as long as
//   that is promised. Later it is exact or refused, and a migration back ends the refusal.
// - deleteView() leaves nothing on the disk or in the newest restore point, and the name can then start as a new view.
import { followWal, health, json, openWal, type Wal, type WalFollower } from '../../../../src/index.js'
import { deleteView } from '../../../../src/rxjs.js'
import { succeeds } from '../../../../src/util/promises.js'
import { fakeLogger } from '../../../helpers/fake-logger.js'
import { Random } from '../../../helpers/random.js'
import type { Application, Run, Scenario } from '../run.js'
import { clock, MINUTE, productTimers, SECOND, sleep } from '../time.js'
import { Disk } from '../world/disk.js'
import { Archive } from './archive.js'
import { backUpAndRestore, type Copy, CopyJudge } from './copies.js'
import { folderOf, hasRun, LOG, readSnapshots, snapshotFiles } from './files.js'
import type { Item, Payload } from './history.js'
import { Model } from './model.js'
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
  type SaveCause,
  type ViewPlan,
} from './plan.js'
import { View } from './view.js'

const POLL_MS = 20
const PATIENCE_MS = 2 * MINUTE
/** Long enough for the I/O that has begun to end. */
const SETTLE_MS = SECOND
/** By default, a view waits this long for each 100 kB of its state, and no less. */
const SAVE_STEP_MS = 10 * SECOND
/** By default, a view of up to 10 MB also saves after this many entries. */
const MAX_UNSAVED_ENTRIES = 50_000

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
  readonly #model = new Model()
  readonly #history = this.#model.history
  readonly #releases = this.#model.releases
  readonly #judge: CopyJudge
  readonly #archive: Archive | undefined
  #backup: { copy: Copy; last: Item | undefined } | undefined
  /** The last index whose append has resolved in this process, unless it was truncated. */
  #acknowledgedIndex = 0
  #wal!: Wal<Payload>
  #follower: WalFollower<Payload> | undefined
  /** Without the retired ones. */
  #views: View[] = []
  /** The calls of deleteView() that this process has not completed. */
  #deletions = new Set<string>()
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
    this.#model.mayBeTrimmed = scenario.retention !== undefined
    this.#judge = new CopyJudge(run, this.#model, scenario.views)
    const names = scenario.views.map(({ name }) => name)
    const context = { run, random: this.#random, history: this.#history }
    this.#archive = scenario.archive && new Archive(scenario.archive, names, context)
  }

  async run(): Promise<void> {
    await this.#start()
    const ending: Plan['steps'] = [{ do: 'restart', exit: 'crash' }, { do: 'heal' }, { do: 'restore', to: 'newest' }]
    for (const step of [...this.#plan.steps, ...ending]) {
      if (step.pauseMs !== undefined) await sleep(step.pauseMs)
      this.#run.trace(step, this.#describeLog())
      await this.#perform(step)
      if (this.#run.alarms.size > 0) return
    }
    await this.#stop('close')
  }

  async #perform(action: Action): Promise<void> {
    // A retired view can only be added again, and no other view can.
    if ('view' in action && this.#releases.isRetired(action.view) !== (action.do === 'addAgain')) return
    switch (action.do) {
      case 'append':
        return this.#startWriting(() => this.#append(action))
      case 'flood':
        return this.#flood(this.#view(action.view), action.entries, action.clockStepMs)
      case 'deleteKey':
        return this.#startWriting(() => this.#deleteKey(action.key))
      case 'rotate':
        return void this.#rotates()
      case 'compact':
        return this.#compact()
      case 'truncateAfter':
        return this.#truncateAfter(action.batches)
      case 'truncateBefore':
        return this.#truncateBefore(action.batches, action.keepHeld)
      case 'timeSave':
        return this.#timeSave(this.#view(action.view), action.after)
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
      case 'migrate':
        return this.#restart(action.exit, () => this.#migrate(action.view))
      case 'rollBack':
        return this.#rollBack(action.view, action.exit)
      case 'retire':
        return this.#retire(action.view, action.exit)
      case 'addAgain':
        return this.#addAgain(action.view, action.exit)
      case 'damageSnapshot':
        return this.#restart('close', () => this.#damageSnapshot(action.view))
      case 'loseSnapshots':
        return this.#restart('close', () => this.#loseSnapshots(action.view))
      case 'backup':
        return this.#backUp(action.by)
      case 'outage':
        return this.#archive?.startOutage(action.of, action.forMs)
      case 'prune':
        return this.#archive?.prune(action.keepMs)
      case 'restore':
        if (this.#archive) await this.#judge.judge(await this.#archive.restore(action.to))
        return
      case 'loseMachine':
        return this.#loseMachine()
      case 'restart':
        return this.#restart(action.exit)
      case 'heal':
        return this.#heal()
    }
  }

  // ---- the process

  async #start(): Promise<void> {
    const { sync, retention } = this.#plan
    const views = this.#plan.views.filter(({ name }) => !this.#releases.isRetired(name))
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
    this.#acknowledgedIndex = 0
    this.#isWriting = false
    await this.#archive?.ship(this.#wal, fileSystem)
    if (views.some(view => view.isOnFollower))
      this.#follower = await followWal(LOG, { ...common, pollIntervalMs: POLL_MS })

    const hasRetention = retention !== undefined
    const context = { run: this.#run, model: this.#model, fileSystem, writer: this.#wal, logLines, hasRetention }
    this.#views = views.map(
      plan => new View(plan, { ...context, log: plan.isOnFollower ? this.#follower! : this.#wal }),
    )
    for (const view of this.#views) {
      if (view.plan.queriesAtCommit) this.#wal.on('commit', () => view.subscribe('query'))
      if (view.plan.atStart) view.subscribe(view.plan.atStart)
    }
    this.#deletions = new Set()
    for (const view of this.#plan.views) if (!views.includes(view)) void this.#deleteView(view)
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
    for (const view of this.#views) view.checkLastSave()
    await this.#until('shipper-ends', () => !this.#archive?.isShipping)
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
      this.#acknowledgedIndex = this.#history.last.index
    }
  }

  async #deleteKey(key: Key): Promise<void> {
    await this.#wal.deleteKey(key, this.#history.add(key, { isDeletion: true }))
  }

  async #compact(): Promise<void> {
    await this.#heal()
    this.#compactedIndex = this.#history.last.index
    this.#model.mayBeErased = this.#history.hasDeletions
    if (this.#model.mayBeErased) for (const { plan } of this.#views) this.#archive?.endanger(plan.name)
    await this.#wal.compact()
  }

  /** A slow `evolve` can move the clock past `fullUntil` before the timer that frees the space has run. */
  get #isDiskFull(): boolean {
    return clock.now <= this.#disk.fullUntil || this.#disk.fileSystem.capacityBytes !== Infinity
  }

  get #canTruncate(): boolean {
    return !this.#isWriting && this.#wal.status === 'open' && !this.#isDiskFull
  }

  /** Without `keepHeld`, the call would leave a gap in an archive. */
  async #truncateBefore(batches: number, keepHeld = this.#archive !== undefined): Promise<void> {
    if (!this.#canTruncate) return
    const { firstIndex } = this.#wal
    const lastDeleted = this.#history.indexBefore(batches, firstIndex - 1)
    const mayRefuse = this.#writerViews.some(view => view.releasedIndex < lastDeleted || view.expectedErrors.size > 0)
    this.#model.mayBeTrimmed = true
    for (const { plan } of this.#views) if (plan.isOnFollower) this.#endanger(plan.name)
    try {
      await this.#wal.truncateBefore(lastDeleted + 1, { keepHeld })
      if (!keepHeld && this.#wal.firstIndex <= lastDeleted) this.#run.alarm('scan:truncation-incomplete')
    } catch (error) {
      const { code, message } = Object(error)
      const isExplained = code === 'WAL_UNSUPPORTED' ? mayRefuse && !keepHeld : code === 'WAL_IO' && this.#mayFailIo
      if (!isExplained) this.#run.alarm('scan:truncation-refused', message)
    }

    const durable = this.#disk.fileSystem.crashImage({ seed: 0 })
    for (const { plan } of this.#writerViews) {
      const unsavedIndex = this.#releases.of(plan.name).phase === 'added again' ? Infinity : 0
      const savedIndex = snapshotFiles(durable, folderOf(plan)).at(-1)?.index ?? unsavedIndex
      if (savedIndex + 1 < this.#wal.firstIndex && !this.#model.endangered.has(plan.name))
        this.#run.alarm('scan:truncation-passes-view', `${plan.name} has saved ${savedIndex}: ${this.#describeLog()}`)
    }
  }

  async #truncateAfter(batches: number): Promise<void> {
    if (!this.#canTruncate) return
    const index = this.#history.indexBefore(batches, Math.max(this.#wal.firstIndex - 1, this.#compactedIndex))
    for (const view of this.#views) {
      view.expectedErrors.add('WAL_TRUNCATED')
      view.truncatingAfter = Math.min(view.truncatingAfter, index)
      this.#endanger(view.plan.name)
    }
    try {
      await this.#wal.truncateAfter(index)
      this.#history.cutAfter(index)
      this.#archive?.cutAfter(index)
      this.#acknowledgedIndex = index
    } catch (error) {
      if (Object(error).code !== 'WAL_INDEX_OUT_OF_RANGE') throw error // Otherwise retention came first.
    }
    for (const view of this.#views) if (!view.plan.isOnFollower) view.truncatingAfter = Infinity
  }

  /** Measures the default interval, from one save to the next. */
  async #timeSave(view: View, cause: SaveCause): Promise<void> {
    const append = () => this.#append({ batches: 1, entries: 1, bytes: 0 })
    const intervalMs = SAVE_STEP_MS * Math.max(1, (view.plan.ballastBytes ?? 0) / 100_000)
    await this.#heal()
    await append()
    // In a new segment, the next entry causes no rotation.
    if (!(await this.#rotates())) return
    await this.#until('view-saves', () => view.isSavedOnlyAt(this.#history.last), 3 * intervalMs)

    let mustWait = cause === 'append'
    this.#wal.once('pause', () => (mustWait = false))
    const dueAt = clock.now + (cause === 'append' ? intervalMs : SAVE_STEP_MS)
    await (cause === 'deleteKey' ? this.#deleteKey('a') : append())
    if (cause === 'rotate' && !(await this.#rotates())) return
    while (view.releasedIndex < this.#history.last.index) {
      if (clock.now > dueAt + SETTLE_MS) return this.#run.alarm('scan:saves-too-late', `after ${cause}`)
      const report = health(this.#wal)
      if (!report.ok && report.status !== 'paused')
        return this.#run.alarm('scan:unhealthy-between-saves', JSON.stringify(report))
      await sleep(SETTLE_MS / 2)
    }
    if (mustWait && clock.now < dueAt - SETTLE_MS) this.#run.alarm('scan:saves-too-often')
  }

  /** Appends faster than the interval can keep up with, and steps the wall clock meanwhile. */
  async #flood(view: View, entries: number, clockStepMs = 0): Promise<void> {
    await this.#heal()
    const [startedAt, savedIndexes] = [clock.now, new Set([view.releasedIndex])]
    clock.skewMs += clockStepMs
    for (let count = 0; count < entries; count += 500) {
      await this.#append({ batches: 1, entries: 500, bytes: 0 })
      await sleep(POLL_MS)
      if (view.releasedIndex > 0) savedIndexes.add(view.releasedIndex)
    }
    await sleep(SETTLE_MS)

    const unsaved = this.#history.last.index - view.releasedIndex
    if (unsaved >= MAX_UNSAVED_ENTRIES) this.#run.alarm('scan:replay-unbounded', `${unsaved} entries`)
    const allowed = Math.ceil(entries / MAX_UNSAVED_ENTRIES) + Math.ceil((clock.now - startedAt) / SAVE_STEP_MS)
    if (savedIndexes.size - 1 > allowed) this.#run.alarm('scan:saves-too-often', `${savedIndexes.size - 1} saves`)
  }

  /** A full or closing log refuses it. */
  #rotates(): Promise<boolean> {
    return succeeds(this.#wal.rotate())
  }

  // ---- deploys

  #migrate(name: string): void {
    const durable = this.#disk.fileSystem.crashImage({ seed: 0 })
    // A snapshot can outlast the truncation of its entries, and then has the highest index.
    const newest = readSnapshots(durable, folderOf(this.#view(name).plan)).findLast(
      ({ index, state }) => this.#history.at(index) === this.#history.itemOf(state),
    )
    const isPromised = newest?.revision === this.#releases.of(name).revision && !this.#model.endangered.has(name)
    this.#releases.migrate(name, isPromised ? newest.index : undefined)
  }

  async #rollBack(name: string, exit: Exit): Promise<void> {
    const rollback = this.#releases.rollbackOf(name)
    if (rollback === undefined) return
    const later = this.#releases.of(name)
    const wasEndangered = this.#model.endangered.has(name)
    await this.#stop(exit)
    const { release, savedIndex } = rollback
    const stored = readSnapshots(this.#disk.fileSystem, folderOf(this.#view(name).plan))
    const hasSnapshot = stored.some(({ revision }) => revision === release.revision)
    this.#releases.rollBack(name)
    this.#endanger(name)
    await this.#start()

    const isRefused = !(await this.#answers(this.#view(name)))
    const isPromised = savedIndex !== undefined && this.#wal.firstIndex <= savedIndex + 1
    this.#run.trace(name, 'rolls back:', { isPromised, isRefused })
    if (isPromised && (isRefused || !hasSnapshot)) this.#run.alarm('scan:rollback-snapshot-lost', name)
    if (isRefused) await this.#restart(exit, () => this.#releases.migrateBack(name, later))
    if (!wasEndangered) this.#model.endangered.delete(name)
  }

  async #retire(name: string, exit: Exit): Promise<void> {
    // deleteConsumed needs a listed name.
    if (this.#view(name).plan.isOnFollower || this.#views.length === 1) return
    this.#endanger(name)
    await this.#restart(exit, () => this.#releases.enter(name, 'retired'))
  }

  /** It runs beside the following steps, so that they can cut the power at any point. */
  async #deleteView(view: ViewPlan): Promise<void> {
    const { fileSystem } = this.#disk
    const [wal, deletions] = [this.#wal, this.#deletions.add(view.name)]
    try {
      await deleteView(wal, view.name)
    } catch (error) {
      if (!fileSystem.crashed && Object(error).code !== 'WAL_CLOSED') this.#run.alarm('scan:deletion-fails', `${error}`)
      return
    }
    if (fileSystem.crashed) return
    if (hasRun(fileSystem, wal, view)) this.#run.alarm('scan:retired-view-remains', view.name)
    deletions.delete(view.name)
  }

  async #addAgain(name: string, exit: Exit): Promise<void> {
    await this.#until('view-is-deleted', () => !this.#deletions.has(name))
    await this.#restart(exit, () => this.#releases.enter(name, 'added again'))
    this.#archive?.endanger(name)
    this.#model.endangered.delete(name)
  }

  // ---- copies

  /** Writes, saves and retention go on meanwhile. */
  async #backUp(by: 'writer' | 'command'): Promise<void> {
    if (this.#isDiskFull) return
    const minIndex = this.#acknowledgedIndex
    const atRisk = this.#views.filter(
      view => this.#model.endangered.has(view.plan.name) || view.expectedErrors.has('WAL_IO'),
    )
    const unprotected = new Set(atRisk.map(({ plan }) => plan.name))
    const restored = await backUpAndRestore(this.#wal, this.#disk.fileSystem, by).catch(error => {
      if (error.code !== 'WAL_IO' || !this.#mayFailIo) throw error
    })
    if (restored === undefined) return
    const copy: Copy = { source: 'backup', ...restored, unprotected, minIndex }
    this.#backup = { copy, last: await this.#judge.judge(copy) }
  }

  /** The program goes on from the archive, or else from the latest backup. If there is none, it keeps its disk. */
  async #loseMachine(): Promise<void> {
    await this.#stop('crash')
    if (this.#archive) {
      // The model cannot follow a copy that does not tell which entry was its last.
      const last = await this.#judge.judge(await this.#archive.restore('newest'))
      if (last) this.#moveTo(await this.#archive.restore('promote'), last)
    } else if (this.#backup?.last) this.#moveTo(this.#backup.copy, this.#backup.last)
    await this.#start()
  }

  #moveTo(copy: Copy, last: Item): void {
    this.#disk.replace(copy.fileSystem.crashImage({ seed: 0 }))
    this.#history.returnTo(last)
    this.#compactedIndex = this.#model.mayBeErased ? last.index : 0
    for (const view of this.#views) {
      const { name, isOnFollower } = view.plan
      if (isOnFollower || copy.unprotected.has(name) || !this.#releases.canRead(name, revisionIn(copy, view.plan)))
        this.#endanger(name)
      this.#releases.endRollbackWindow(name)
    }
  }

  #hasCurrentViews(copy: Copy): boolean {
    return this.#plan.views.every(view => {
      const { revision, phase } = this.#releases.of(view.name)
      return view.isOnFollower || revisionIn(copy, view) === (phase === 'retired' ? undefined : revision)
    })
  }

  // ---- faults

  get #mayFailIo(): boolean {
    return this.#views.some(view => view.expectedErrors.has('WAL_IO'))
  }

  /** Fails one operation on the view's snapshots, or on the checkpoint of its hold. */
  #failSave(name: string, nth: number): void {
    const healings = this.#healings
    this.#view(name).expectedErrors.add('WAL_IO')
    this.#releases.endRollbackWindow(name)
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
    await this.#until('failure-is-reported', () => !this.#writerViews.some(view => view.hasSubscribers))
    await this.#restart('close')
  }

  #changeRevision(name: string): void {
    this.#releases.rebuild(name)
    this.#endanger(name)
  }

  #damageSnapshot(name: string): void {
    const { fileSystem } = this.#disk
    const newest = snapshotFiles(fileSystem, folderOf(this.#view(name).plan)).at(-1)
    if (newest === undefined) return
    fileSystem.place(newest.path, Buffer.from('damaged'))
    this.#endanger(name)
  }

  #loseSnapshots(name: string): void {
    const { fileSystem } = this.#disk
    const folder = folderOf(this.#view(name).plan)
    if (snapshotFiles(fileSystem, folder).length === 0) return
    fileSystem.remove(folder)
    this.#endanger(name)
  }

  #endanger(name: string): void {
    this.#model.endangered.add(name)
    this.#releases.endRollbackWindow(name)
    if (!this.#view(name).plan.isOnFollower) this.#archive?.endanger(name)
  }

  // ---- healing

  /** Ends the faults. Every view must then reach the end of the log, and no error is expected any more. */
  async #heal(): Promise<void> {
    this.#healings++
    this.#archive?.endOutages('requests', 'answers')
    for (const view of this.#views) view.entriesUntilError = Infinity
    await sleep(Math.max(0, this.#disk.fullUntil - clock.now) + SETTLE_MS)
    await this.#until('view-is-deleted', () => this.#deletions.size === 0)
    for (const view of this.#views) await this.#revive(view)

    await this.#until('log-resumes', () => !this.#isWriting && this.#wal.status === 'open')
    await this.#wal.sync()
    const { last } = this.#history
    for (const view of this.#views) {
      await this.#until('view-catches-up', () => view.emitted === last)
      const { saveIntervalMs = Infinity } = view.plan
      if (saveIntervalMs < RARE_SAVES_MS) await this.#until('view-saves', () => view.isSavedOnlyAt(last))
    }
    await this.#archive?.shipEntries()
    await this.#archive?.shipViews(copy => this.#hasCurrentViews(copy))
    if (!this.#model.mayBeTrimmed && this.#wal.firstIndex > 1)
      this.#run.alarm('scan:entries-deleted', this.#describeLog())
  }

  /** Gives the view a subscriber, and its state if it has rightly lost that. */
  async #revive(view: View): Promise<void> {
    const { endangered } = this.#model
    if (endangered.has(view.plan.name) && !(await this.#answers(view))) await view.recover()
    endangered.delete(view.plan.name)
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

  async #until(what: string, condition: () => boolean, patienceMs = PATIENCE_MS): Promise<void> {
    const deadline = clock.now + patienceMs
    while (!condition() && this.#run.alarms.size === 0) {
      if (clock.now > deadline) this.#run.alarm(`scan:never:${what}`, this.#describeLog())
      await sleep(POLL_MS)
    }
  }

  get #writerViews(): View[] {
    return this.#views.filter(view => !view.plan.isOnFollower)
  }

  #view(name: string): View {
    return this.#views.find(({ plan }) => plan.name === name)!
  }

  #describeLog(): string {
    const { status, firstIndex, committedIndex } = this.#wal
    return `the log is ${status}, from ${firstIndex} to ${committedIndex}`
  }
}

function revisionIn({ fileSystem }: Copy, view: ViewPlan): number | undefined {
  return readSnapshots(fileSystem, folderOf(view)).at(-1)?.revision
}
