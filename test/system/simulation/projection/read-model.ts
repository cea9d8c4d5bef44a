// One process whose read model follows a log with retention through run(). A second connection calls catchUp().
import { type Entry, health, json, openWal, readModel, type Wal, type WalError } from '../../../../src/index.js'
import { Random } from '../random.js'
import type { Run, Scenario } from '../run.js'
import { clock, MINUTE, SECOND, sleep } from '../time.js'
import { Disk } from '../world/disk.js'
import { indexOf, SQLITE_FAULTS, SqliteConnection, type SqliteFault, SqliteFile } from './sqlite.js'

/** Each step starts `pauseMs` after the previous one has ended. */
type Step = { pauseMs: number } & (
  | { do: 'write'; count: number; size: number }
  | { do: 'fault'; kind: SqliteFault; forMs: number }
  | { do: 'catchUp' | 'rotate' | 'closeDatabase' | 'crash' | 'kill' | 'restart' }
)

export interface ReadModelPlan {
  view: 'sqlite'
  sync?: 'always' | 'never' | undefined
  diskLatencyMs?: number | undefined
  /** For how long `apply` blocks for each entry. */
  applyMs?: number | undefined
  /** Otherwise the log keeps two segments. */
  deleteConsumed?: true | undefined
  keyPrefix?: string | undefined
  steps: Step[]
}

const ignore = () => {}
const logger = { debug: ignore, info: ignore, warn: ignore, error: ignore }

export class ReadModelService {
  readonly #plan: ReadModelPlan
  readonly #run: Run
  readonly #random: Random
  readonly #disk: Disk
  readonly #file = new SqliteFile()
  /** By index, the latest entry that was written there. Retention leaves the log too little for the audit. */
  readonly #written = new Map<number, { key: string; batch: number }>()
  #wal!: Wal<number>
  #connections: SqliteConnection[] = []
  #running!: Promise<void>
  #catchUp!: () => Promise<void>
  #batches = 0

  constructor(scenario: ReadModelPlan & Scenario, run: Run) {
    this.#plan = scenario
    this.#run = run
    this.#random = new Random(scenario.seed)
    this.#disk = new Disk(scenario.seed, scenario.diskLatencyMs ?? 0)
    this.#disk.onUnlink = () => this.#checkRetention()
  }

  async run(): Promise<void> {
    await this.#open()
    for (const step of this.#plan.steps) {
      await sleep(step.pauseMs)
      this.#run.trace('step', step)
      this.#checkRetention()
      await this.#perform(step)
    }

    this.#file.fail('locked', 0)
    await sleep(2 * MINUTE)
    this.#audit()
    await this.#close()
  }

  async #perform(step: Step): Promise<unknown> {
    switch (step.do) {
      case 'write':
        return Promise.all(Array.from({ length: step.count }, () => this.#write(step.size)))
      case 'fault':
        return this.#file.fail(step.kind, step.forMs)
      case 'catchUp':
        return this.#unlessFaulty(this.#catchUp())
      case 'rotate':
        return this.#wal.rotate()
      case 'closeDatabase':
        this.#closeConnections()
        return this.#close().then(() => this.#open())
      case 'restart':
        return this.#close().then(() => this.#open())
      default:
        this.#closeConnections()
        this.#disk.crash(step.do, this.#random.below(1e9))
        if (step.do === 'crash') this.#file.losePower(this.#random)
        return this.#open()
    }
  }

  async #write(size: number): Promise<void> {
    const [key, batch] = [this.#random.pick('sale/1', 'refund/1'), ++this.#batches]
    const { firstIndex, lastIndex } = await this.#wal.appendEntries(Array(size).fill({ key, data: batch }))
    for (let index = firstIndex; index <= lastIndex; index++) this.#written.set(index, { key, batch })
  }

  async #open(): Promise<void> {
    const { fileSystem } = this.#disk
    const { sync, deleteConsumed, keyPrefix } = this.#plan
    const retention = { ...(deleteConsumed ? { deleteConsumed } : { maxSegments: 2 }), holdForConsumers: ['view'] }
    this.#wal = await openWal('/log', { fileSystem, logger, encoding: json<number>(), sync, retention })

    const [own, other] = [new SqliteConnection(this.#file, keyPrefix), new SqliteConnection(this.#file, keyPrefix)]
    this.#connections = [own, other]
    this.#catchUp = this.#model(other).catchUp
    // A run may reject only if it cannot sync the database as it stops, or because that is closed.
    this.#running = this.#model(own)
      .run()
      .catch((error: WalError) => {
        const isExpected = own.isOpen
          ? this.#wal.status !== 'open' && this.#isInjected(error)
          : error.code === 'WAL_CLOSED'
        if (!isExpected && !fileSystem.crashed) this.#run.uncaught(error)
      })
  }

  #model(database: SqliteConnection) {
    const [run, file, wal] = [this.#run, this.#file, this.#wal]
    const { keyPrefix, applyMs = 0 } = this.#plan
    function apply({ index, data: batch }: Entry<number>) {
      const { rows } = database.draft!
      const isNewBatch = rows.at(-1)?.batch !== batch
      if (index > wal.durableIndex) run.alarm('read-model:ahead-of-log')
      if (file.committed.rows.at(-1)?.batch === batch) run.alarm('read-model:batch-split', `entry ${index}`)
      if (isNewBatch && clock.now - database.beganAt > 50) run.alarm('read-model:long-transaction')
      clock.now += applyMs
      rows.push({ index, batch })
      if (file.fault === 'badEntry' && index % 17 === 0) throw new Error('constraint failed')
    }
    return readModel(wal, 'view', { database, tables: ['rows'], apply, ...(keyPrefix !== undefined && { keyPrefix }) })
  }

  #isInjected(error: unknown): boolean {
    return /database is locked|disk is full|constraint failed/.test(String(error))
  }

  async #unlessFaulty(work: Promise<void>): Promise<void> {
    await work.catch(error => {
      const isClosed = error.code === 'WAL_CLOSED' && !this.#connections[0]!.isOpen
      if (!isClosed && !this.#isInjected(error)) throw error
    })
  }

  #closeConnections(): void {
    for (const connection of this.#connections) connection.isOpen = false
  }

  async #close(): Promise<void> {
    await this.#unlessFaulty(this.#wal.close())
    await this.#running
    this.#closeConnections()
  }

  #checkRetention(): void {
    const [firstIndex, syncedIndex] = [this.#wal?.firstIndex ?? 1, indexOf(this.#file.synced)]
    if (firstIndex > syncedIndex + 1)
      this.#run.alarm('read-model:deleted-before-sync', `the log starts at ${firstIndex}, and ${syncedIndex} is synced`)
  }

  #audit(): void {
    const wal = this.#wal
    const expected = [...this.#written]
      .filter(([index, { key }]) => index <= wal.lastIndex && key.startsWith(this.#plan.keyPrefix ?? ''))
      .map(([index, { batch }]) => ({ index, batch }))
      .sort((a, b) => a.index - b.index)
    const { rows } = this.#file.synced
    if (JSON.stringify(rows) !== JSON.stringify(expected))
      this.#run.alarm('read-model:wrong-view', `${rows.length} synced rows for ${expected.length} entries`)

    const { ok, reasons } = health(wal)
    if (!ok) this.#run.alarm('read-model:unhealthy-at-rest', reasons.join(' '))
    if (wal.consumers().some(({ lagEntries, heldBytes }) => lagEntries > 0 || heldBytes > 0))
      this.#run.alarm('read-model:retention-held-at-rest')
  }
}

function generateStep(random: Random): Step {
  const pauseMs = random.pick(0, 0, 1, 5, 300, 3 * SECOND, 40 * SECOND)
  const choice = random.below(100)
  if (choice < 40) return { pauseMs, do: 'write', count: 1 + random.below(20), size: random.pick(1, 1, 3) }
  if (choice < 52)
    return { pauseMs, do: 'fault', kind: random.pick(...SQLITE_FAULTS), forMs: random.pick(20, SECOND, MINUTE) }
  if (choice < 82) return { pauseMs, do: random.pick('rotate', 'rotate', 'catchUp') }
  return { pauseMs, do: random.pick('crash', 'crash', 'kill', 'restart', 'closeDatabase') }
}

export function generateReadModel(random: Random): ReadModelPlan {
  return {
    view: 'sqlite',
    sync: random.pick('always', 'never'),
    diskLatencyMs: random.pick(0, 0.2, 3),
    applyMs: random.maybe(0.5, 1, 20),
    deleteConsumed: random.maybe(0.5, true),
    keyPrefix: random.maybe(0.4, 'refund/'),
    steps: Array.from({ length: 20 + random.below(20) }, () => generateStep(random)),
  }
}
