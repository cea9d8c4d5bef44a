// A writer with a snapshotStore(), and a view in a second process, beside every way to delete entries. The rules:
//
// - Neither state ever misses an entry, whichever process is killed, and whenever the power fails.
// - consumers() lists both holds.
// - Once both states save again, a full log resumes, and compact() applies every deletion.
import { firstValueFrom, type Subscription } from 'rxjs'
import { followWal, json, openWal, type SnapshotStore, snapshotStore, type Wal } from '../../../../src/index.js'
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
  /** A power loss ends both processes, and the others only the writer. */
  restart: { how: 'close' | 'kill' | 'crash' }
  fillDisk: { forMs: number }
  /** For longer than an unlisted hold lasts without its process. */
  idle: object
  heal: object
}
type Step = { [Name in keyof Actions]: { do: Name; pauseMs?: number | undefined } & Actions[Name] }[keyof Actions]

interface Plan {
  limit?: keyof typeof LIMITS | undefined
  isListed?: true | undefined
  diskLatencyMs?: number | undefined
  saveIntervalMs?: number | undefined
  steps: Step[]
}

function generate(random: Random): Plan {
  const actions: { [Name in keyof Actions]?: () => Actions[Name] } = {
    append: () => ({ batches: random.pick(1, 5, 40) }),
    save: () => ({ behind: random.pick(0, 0, 20) }),
    unfollow: () => ({ how: random.pick('close', 'kill') }),
    restart: () => ({ how: random.pick('close', 'kill', 'crash', 'crash') }),
    fillDisk: () => ({ forMs: random.pick(100, 5 * SECOND) }),
  }
  const names: (keyof Actions)[] = [
    ...(['append', 'append', 'append', 'save', 'save', 'follow', 'follow', 'unfollow', 'restart', 'restart'] as const),
    ...random.some(0.5, 'erase', 'truncate', 'fillDisk', 'heal'),
    ...random.some(0.1, 'idle' as const),
  ]
  const step = (name: keyof Actions) =>
    ({ do: name, pauseMs: random.maybe(0.8, 1, 5, 20, 50, 300), ...actions[name]?.() }) as Step
  return {
    limit: random.maybe(0.8, 'maxBytes', 'maxSegments'),
    isListed: random.maybe(0.5, true),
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

  async unfollow({ how }: Actions['unfollow']): Promise<void> {
    if (how === 'close') await (await this.#follower?.started)?.log[Symbol.asyncDispose]()
    this.#follower?.process.kill()
    this.#follower = undefined
    await sleep(100) // The kernel completes the I/O that has begun.
  }

  /** Leaves the view running, and returns its state. */
  async #catchUp(): Promise<number> {
    await this.#untilDiskHasSpace()
    if ((await this.#follower?.started)?.subscription.closed) await this.unfollow({ how: 'close' })
    this.follow()
    return (await this.#follower!.started).query()
  }

  async restart({ how }: Actions['restart']): Promise<void> {
    await this.#untilDiskHasSpace()
    if (how === 'close') await Promise.allSettled([this.#writer.wal.close()])
    this.#writer.process.kill()
    if (how === 'crash') {
      this.#follower?.process.kill()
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
    await sleep(70 * MINUTE)
    if (!this.#isListed) this.#checkListing()
  }

  #checkListing(): void {
    const kinds = this.#writer.wal.consumers().map(({ holdKind }) => holdKind)
    if (kinds.join() !== 'follower-view,snapshot-store') this.#run.alarm('holds:not-listed', kinds.join())
  }

  async heal(): Promise<void> {
    const { wal } = this.#writer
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
    if (heldBy.length > 0) this.#run.alarm('holds:erasure-held', heldBy.join())
    this.#checkListing()
  }
}

function optionsIn({ fileSystem }: Process) {
  return { fileSystem, encoding: json<string>(), logger: fakeLogger().logger }
}
