// A writer with a snapshotStore(), and a view in a second process, beside every way to delete entries. The rules:
//
// - Neither state ever misses an entry, whichever process is killed, and whenever the power fails.
// - A consumer in that process misses only the entries that retention or a truncation has deleted.
// - consumers() lists the holds of both states.
// - Once both states save again, a full log resumes, and compact() applies every deletion.
import { firstValueFrom, type Subscription } from 'rxjs'
import {
  followWal,
  json,
  openWal,
  type SnapshotStore,
  snapshotStore,
  type Wal,
  type WalFollower,
} from '../../../../src/index.js'
import { scanLog } from '../../../../src/rxjs.js'
import { fakeLogger } from '../../../helpers/fake-logger.js'
import { Random } from '../../../helpers/random.js'
import { type Application, type Run, type Scenario, withoutValues } from '../run.js'
import { clock, MINUTE, SECOND, sleep } from '../time.js'
import { Disk } from '../world/disk.js'
import { Machine, Process } from '../world/processes.js'

const LOG = '/log'
const PATIENCE_MS = 100 * MINUTE
const LIMITS = { maxBytes: { maxBytes: 256 << 10 }, maxSegments: { maxSegments: 2 } }
const BATCH = Array<string>(8).fill('x'.repeat(1000))

interface Actions {
  append: { batches: number }
  /** Deletes the key of the newest entries, and compacts. */
  erase: object
  truncate: object
  /** The store saves this many entries before the end of the log. */
  save: { behind: number }
  follow: object
  unfollow: { how: 'close' | 'kill' }
  /** Starts a second process on the view's directory, and ends the first one once the second has answered. */
  deploy: { how: 'close' | 'kill'; forMs: number }
  /** A power loss ends both processes, and the others only the writer. */
  restart: { how: 'close' | 'kill' | 'crash' }
  fillDisk: { forMs: number }
  /** The consumer's handler waits, while the view goes on. */
  hang: { forMs: number }
  /** For longer than an unlisted hold lasts without its process. */
  idle: object
  heal: object
}
type Step = { [Name in keyof Actions]: { do: Name; pauseMs?: number | undefined } & Actions[Name] }[keyof Actions]

interface Plan {
  limit?: keyof typeof LIMITS | undefined
  isListed?: true | undefined
  hasConsumer?: true | undefined
  diskLatencyMs?: number | undefined
  saveIntervalMs?: number | undefined
  steps: Step[]
}

function generate(random: Random): Plan {
  const actions: { [Name in keyof Actions]?: () => Actions[Name] } = {
    append: () => ({ batches: random.pick(1, 5, 40) }),
    save: () => ({ behind: random.pick(0, 0, 20) }),
    unfollow: () => ({ how: random.pick('close', 'kill') }),
    deploy: () => ({ how: random.pick('close', 'kill'), forMs: random.pick(0, 3 * SECOND) }),
    restart: () => ({ how: random.pick('close', 'kill', 'crash', 'crash') }),
    hang: () => ({ forMs: random.pick(5 * SECOND, 30 * SECOND) }),
    fillDisk: () => ({ forMs: random.pick(100, 5 * SECOND) }),
  }
  const names: (keyof Actions)[] = [
    ...(['append', 'append', 'append', 'save', 'save', 'follow', 'follow', 'unfollow', 'restart', 'restart'] as const),
    ...random.some(0.5, 'erase', 'erase', 'truncate', 'fillDisk', 'heal', 'deploy', 'hang'),
    ...random.some(0.1, 'idle' as const),
  ]
  const step = (name: keyof Actions) =>
    ({ do: name, pauseMs: random.maybe(0.8, 1, 5, 20, 50, 300), ...actions[name]?.() }) as Step
  return {
    limit: random.maybe(0.8, 'maxBytes', 'maxSegments'),
    isListed: random.maybe(0.5, true),
    hasConsumer: random.maybe(0.6, true),
    diskLatencyMs: random.maybe(0.9, 1, 5),
    saveIntervalMs: random.maybe(0.6, 20, 600 * MINUTE),
    steps: Array.from({ length: 30 }, () => step(random.pick(...names))),
  }
}

export const holds: Application<Plan> = {
  weight: 1,
  generate,
  required: ['steps', 'do', 'batches', 'behind', 'how', 'forMs'],

  async run(scenario, run) {
    const site = new Site(scenario, run)
    await site.install()
    const ending: Step[] = [{ do: 'restart', how: 'crash' }, { do: 'heal' }]
    for (const step of [...scenario.steps, ...ending]) {
      if (step.pauseMs !== undefined) await sleep(step.pauseMs)
      run.trace('STEP', step)
      const hangs = await Promise.race([site[step.do](step as never), sleep(PATIENCE_MS).then(() => true)])
      if (hangs) run.alarm(`liveness:step-hangs:${step.do}`)
      if (run.alarms.size > 0) return
    }
  },
}

interface Writer {
  readonly process: Process
  readonly wal: Wal<string>
  readonly store: SnapshotStore<number>
  /** The highest index that the store has loaded or begun to save. */
  savedIndex: number
}

interface Follower {
  readonly process: Process
  readonly started: Promise<{ log: AsyncDisposable; subscription: Subscription; query(): Promise<number> }>
}

/** Has a method for each step. Each state is the index of the last entry that it has counted. */
class Site {
  readonly #plan: Plan
  readonly #run: Run
  readonly #random: Random
  readonly #machine: Machine
  #writer!: Writer
  #follower: Follower | undefined
  /** The key of the next entries. A deleted one is never used again. */
  #key = 0
  /** The highest entry that the consumer has handled. */
  #handledIndex = 0
  /** The first entry that has been appended under the consumer's hold. Infinity while it may have none. */
  #guardedFrom = Infinity
  #hangsUntil = 0
  /** A process that has not yet saved after a deploy delays compact() for an hour after its death. */
  #hasKilledStandby = false
  #deployedAt = -Infinity

  constructor(plan: Plan & Scenario, run: Run) {
    this.#plan = plan
    this.#run = run
    this.#random = new Random(plan.seed)
    this.#machine = new Machine(new Disk(plan.seed, plan.diskLatencyMs ?? 0))
  }

  /** A state that has never been saved holds nothing, unless it is listed. */
  async install(): Promise<void> {
    await this.#startWriter()
    if (this.#isListed) return
    await this.#save(0)
    await this.#catchUp()
  }

  get #isListed(): boolean {
    return this.#plan.limit !== undefined && this.#plan.isListed === true
  }

  async #startWriter(): Promise<void> {
    const { limit } = this.#plan
    const process = new Process(this.#machine)
    const retention = limit && { ...LIMITS[limit], holdForConsumers: this.#isListed ? ['engine', 'count'] : true }
    const wal = await openWal(LOG, { ...optionsIn(process), retention, segmentMaxBytes: 32 << 10 })
    const store = snapshotStore<number>(`${LOG}/snapshots/engine`, { fileSystem: process.fileSystem })
    let state = (await store.load(wal).catch(error => this.#lost('store', error)))?.state ?? 0
    this.#writer = { process, wal, store, savedIndex: state }
    for await (const { index } of wal.replay({ from: state + 1 })) state = this.#count('store', state, index)
  }

  #count(name: string, state: number, index: number): number {
    if (index !== state + 1) this.#run.alarm(`holds:entry-missed:${name}`, `${index} follows ${state}`)
    return index
  }

  #lost(name: string, error: Error): undefined {
    this.#run.alarm(`holds:state-lost:${name}`, error.message)
  }

  /** The call runs beside the following steps. */
  #start(work: Promise<unknown>): void {
    const { process, wal } = this.#writer
    work.catch(error => {
      if (process.isDead || wal.status.startsWith('clos') || error.code === 'WAL_NO_SPACE') return
      this.#run.alarm(`error:call:${withoutValues(error.message)}`, error.stack)
    })
  }

  append({ batches }: Actions['append']): void {
    this.#start(this.#append(batches))
  }

  async #append(batches: number): Promise<void> {
    const { wal } = this.#writer
    for (let n = 0; n < batches; n++) await wal.appendEntries(BATCH.map(data => ({ key: `${this.#key}`, data })))
  }

  erase(): void {
    const { wal } = this.#writer
    this.#start(wal.deleteKey(`${this.#key++}`, '').then(() => wal.compact()))
  }

  truncate(): void {
    const { wal } = this.#writer
    this.#start(wal.truncateBefore(wal.committedIndex + 1, { keepHeld: true }))
  }

  save({ behind }: Actions['save']): void {
    this.#start(this.#save(behind))
  }

  async #save(behind: number): Promise<void> {
    const writer = this.#writer
    const { wal, store } = writer
    writer.savedIndex = Math.max(writer.savedIndex, wal.committedIndex - behind)
    await store.save(wal, writer.savedIndex, writer.savedIndex)
    await store.prune(wal, { keep: this.#random.pick(1, 2) })
  }

  follow(): void {
    const process = new Process(this.#machine)
    this.#follower ??= { process, started: this.#startView(process) }
  }

  async #startView(process: Process): Follower['started'] {
    await this.#untilDiskHasSpace()
    const log = await followWal(LOG, { ...optionsIn(process), pollIntervalMs: SECOND })
    if (this.#plan.hasConsumer) void this.#consume(process, log)
    const view = scanLog(log, 'count', {
      initial: () => 0,
      evolve: (state, _, { index }) => this.#count('view', state, index),
      onDelete: (state, _, { index }) => this.#count('view', state, index),
      directory: '/views',
      saveIntervalMs: this.#plan.saveIntervalMs,
    })
    const subscription = view.subscribe({
      error: error =>
        process.isDead || ['WAL_CLOSED', 'WAL_NO_SPACE'].includes(error.code) || this.#lost('view', error),
    })
    return { log, subscription, query: () => log.catchUp().then(() => firstValueFrom(view)) }
  }

  /** It starts again after a full disk, after a conflict during a deploy, and after retention has passed it. */
  async #consume(process: Process, log: WalFollower<string>): Promise<void> {
    while (!process.isDead && log.status === 'open') {
      const consumer = log.consumer('books', { directory: '/books' })
      const error = await consumer.run(entries => this.#handle(entries, log.firstIndex)).catch(error => error)
      if (error?.code === 'WAL_TRUNCATED') await Promise.allSettled([consumer.seek('start')])
      await Promise.allSettled([consumer.close(), sleep(SECOND)])
    }
  }

  hang({ forMs }: Actions['hang']): void {
    this.#hangsUntil = clock.now + forMs
  }

  async #handle(entries: readonly { index: number }[], firstIndex: number): Promise<void> {
    for (const { index } of entries) {
      const expected = Math.max(this.#handledIndex + 1, this.#guardedFrom, firstIndex)
      if (index > expected) this.#run.alarm('holds:entry-missed:consumer', `${index} instead of ${expected}`)
      this.#handledIndex = Math.max(this.#handledIndex, index)
    }
    if (clock.now < this.#hangsUntil) await sleep(this.#hangsUntil - clock.now)
  }

  async deploy({ how, forMs }: Actions['deploy']): Promise<void> {
    await this.#catchUp()
    const old = this.#follower
    this.#follower = undefined
    await this.#catchUp()
    await sleep(forMs)
    await this.#end(old, how)
    this.#deployedAt = clock.now
  }

  unfollow({ how }: Actions['unfollow']): Promise<void> {
    const follower = this.#follower
    this.#follower = undefined
    return this.#end(follower, how)
  }

  async #end(follower: Follower | undefined, how: 'close' | 'kill'): Promise<void> {
    if (how === 'close') await (await follower?.started)?.log[Symbol.asyncDispose]()
    this.#kill(follower, how)
    await sleep(100) // The kernel completes the I/O that has begun.
  }

  #kill(follower: Follower | undefined, how: 'close' | 'kill' | 'crash'): void {
    // The removal of that mark is not synced, so a power loss can also bring it back.
    const isRecent = clock.now - this.#deployedAt < (how === 'crash' ? Infinity : 15 * SECOND)
    this.#hasKilledStandby ||= how !== 'close' && isRecent
    follower?.process.kill()
  }

  /** Leaves the view running, and returns its state. */
  async #catchUp(): Promise<number> {
    await this.#untilDiskHasSpace()
    if ((await this.#follower?.started)?.subscription.closed) await this.unfollow({ how: 'close' })
    this.follow()
    const state = await (await this.#follower!.started).query()
    if (this.#plan.hasConsumer && this.#guardedFrom === Infinity) {
      await sleep(5 * SECOND)
      this.#guardedFrom = this.#writer.wal.lastIndex + 1
    }
    return state
  }

  async restart({ how }: Actions['restart']): Promise<void> {
    await this.#untilDiskHasSpace()
    if (how === 'close') await Promise.allSettled([this.#writer.wal.close()])
    this.#writer.process.kill()
    if (how === 'crash') {
      this.#kill(this.#follower, how)
      this.#follower = undefined
      this.#machine.disk.crash(how, this.#random.below(1 << 30))
    }
    await sleep(SECOND)
    await this.#startWriter()
  }

  fillDisk({ forMs }: Actions['fillDisk']): void {
    this.#machine.disk.fill(0, clock.now + forMs)
  }

  async #untilDiskHasSpace(): Promise<void> {
    while (clock.now <= this.#machine.disk.fullUntil) await sleep(100)
  }

  async idle(): Promise<void> {
    if (!this.#isListed) await this.#catchUp()
    if (this.#follower === undefined) this.#guardedFrom = Infinity
    await sleep(70 * MINUTE)
    if (!this.#isListed) this.#checkListing()
  }

  #checkListing(): void {
    const kinds = this.#writer.wal.consumers().map(({ holdKind }) => holdKind)
    if (kinds.join() !== 'follower-view,snapshot-store') this.#run.alarm('holds:not-listed', kinds.join())
  }

  async heal(): Promise<void> {
    const { wal } = this.#writer
    if (clock.now < this.#hangsUntil) await sleep(this.#hangsUntil - clock.now)
    await this.#catchUp()
    // The appends of earlier steps may fill the log several times.
    for (let index = -1; index < wal.lastIndex || wal.status === 'paused'; await sleep(15 * SECOND)) {
      index = wal.committedIndex
      await this.#save(0)
    }
    await wal.sync()
    await this.unfollow({ how: 'close' })
    if ((await this.#catchUp()) !== wal.lastIndex) this.#run.alarm('holds:view-behind')
    const { heldBy } = await wal.compact()
    const unexpected = heldBy.filter(label => !(this.#hasKilledStandby && label.startsWith("reader 'count'")))
    if (unexpected.length > 0) this.#run.alarm('holds:erasure-held', unexpected.join())
    this.#checkListing()
  }
}

function optionsIn({ fileSystem }: Process) {
  return { fileSystem, encoding: json<string>(), logger: fakeLogger().logger }
}
