// Imports overlapping exports with `uniqueBy` and `newestBy`, in any order and at once, through aborts, crashes, failed
// fsyncs, full disks and damaged key filters. The rules:
//
// - An id is stored again only with a higher revision, and `replaces` is then its previous entry.
// - Once an import has finished, the log has each of its rows or a newer one.
// - At each position, a scanLog() and a readModel() with `undo` count the newest row of each id, and no other.
import { firstValueFrom } from 'rxjs'
import { type Entry, json, openWal, readModel, type Wal } from '../../../../src/index.js'
import { scanLog } from '../../../../src/rxjs.js'
import { damageCaches } from '../../../helpers/disks/cache-damage.js'
import { fakeLogger } from '../../../helpers/fake-logger.js'
import { Random } from '../../../helpers/random.js'
import { EAGER_FILTERS } from '../../../helpers/tuning.js'
import { indexOf, SqliteConnection, SqliteFile } from '../projection/sqlite.js'
import { type Application, type Run, type Scenario, withoutValues } from '../run.js'
import { clock, MINUTE, SECOND, sleep } from '../time.js'
import { Disk, isSyncFailure } from '../world/disk.js'
import { Audit, type Totals, totalsOf } from './audit.js'
import { type ExportFile, importFile, type Row, writeExports } from './exports.js'
import { type Actions, generate, type Plan, REQUIRED } from './plan.js'

const DIRECTORY = '/log'
const TABLE = 'rows'
const AUDIT_INTERVAL_MS = 100
const PATIENCE_MS = 10 * MINUTE

const isNoSpace = (error: unknown) => Object(error).code === 'WAL_NO_SPACE'

export const corrections: Application<Plan> = {
  weight: 1,
  generate,
  required: REQUIRED,
  sizes: EAGER_FILTERS,
  isValid: ({ files, steps }) => steps.every(step => step.do !== 'import' || step.file < files.length),

  async run(scenario, run) {
    const importer = new Importer(scenario, run)
    await importer.start()
    for (const step of [...scenario.steps, { do: 'finish', pauseMs: undefined } as const]) {
      if (step.pauseMs !== undefined) await sleep(step.pauseMs)
      run.trace('STEP', step)
      const hangs = await Promise.race([importer[step.do](step as never), sleep(PATIENCE_MS).then(() => true)])
      if (hangs) run.alarm(`liveness:step-hangs:${step.do}`)
      if (run.alarms.size > 0) return
    }
  },
}

interface Process {
  readonly wal: Wal<Row>
  readonly view: ReturnType<typeof totalsView>
  readonly database: SqliteConnection
  readonly imports: Map<AbortController, Promise<void>>
  /** The states that the view has emitted, and whose entries the audit has yet to see. */
  readonly unchecked: Totals[]
  /** Its calls may fail in any way from now on. */
  mayFail: boolean
  /** The code of a crashed process keeps running for a moment, but nobody hears its answers. */
  isDead: boolean
}

function totalsView(wal: Wal<Row>, { saveIntervalMs }: Plan) {
  const add = ({ cents }: Totals, row: Row, sign: number) =>
    cents.with(row.account, cents[row.account]! + sign * row.cents)
  return scanLog(wal, 'totals', {
    initial: (): Totals => ({ index: 0, cents: totalsOf([]) }),
    evolve: (totals, row, { index }) => ({ index, cents: add(totals, row, 1) }),
    undo: (totals, row) => ({ ...totals, cents: add(totals, row, -1) }),
    saveIntervalMs,
  })
}

/** Has a method for each step. */
class Importer {
  readonly #plan: Plan
  readonly #run: Run
  readonly #random: Random
  readonly #disk: Disk
  readonly #sqlite = new SqliteFile(new Map([[TABLE, '']]))
  readonly #files: ExportFile[]
  readonly #audit: Audit
  #process!: Process

  constructor(plan: Plan & Scenario, run: Run) {
    this.#plan = plan
    this.#run = run
    this.#random = new Random(plan.seed)
    this.#disk = new Disk(plan.seed, plan.diskLatencyMs ?? 0)
    this.#files = writeExports(plan, this.#random)
    this.#audit = new Audit(run)
  }

  async start(): Promise<void> {
    const { format, sync, compression, highWaterMark, segmentEntries } = this.#plan
    const wal = await openWal(DIRECTORY, {
      fileSystem: this.#disk.fileSystem,
      encoding: json<Row>(),
      logger: fakeLogger().logger,
      rotation: { maxEntries: segmentEntries },
      format,
      sync,
      compression,
      highWaterMark,
    })
    const view = totalsView(wal, this.#plan)
    const database = new SqliteConnection(this.#sqlite, '/rows.db')
    const process: Process = { wal, view, database, imports: new Map(), unchecked: [], mayFail: false, isDead: false }
    this.#process = process

    view.subscribe({
      next: totals => process.unchecked.push(totals),
      error: error => this.#failed(process, 'view', error),
    })
    this.#runReadModel(process).catch(error => this.#failed(process, 'read-model', error))
    // Only a view that has started outlasts a full disk.
    await firstValueFrom(view)
    // Without fsync, a finished import promises nothing beyond its process.
    if (sync === 'never') this.#audit.forgetAcknowledged()
    await this.#checkAll()
    void this.#auditPeriodically(process)
  }

  /** The table lists the entries that count. */
  #runReadModel({ wal, database }: Process): Promise<void> {
    const table = () => database.draft!.get(TABLE)!
    const apply = ({ index }: Entry<Row>) => void table().rows.push({ index, batch: index })
    const undo = ({ index }: Entry<Row>) => {
      table().rows = table().rows.filter(row => row.index !== index)
    }
    return readModel(wal, TABLE, { database, tables: [TABLE], apply, undo }).run()
  }

  #failed(process: Process, what: string, error: Error): void {
    if (process.mayFail) this.#run.trace(`${what} failed`, error.message)
    else this.#run.alarm(`error:${what}:${withoutValues(error.message)}`, error.stack)
  }

  #waitForSpace(): Promise<void> {
    return sleep(Math.max(0, this.#disk.fullUntil - clock.now) + 1)
  }

  async #auditPeriodically(process: Process): Promise<void> {
    while (!process.mayFail) {
      await this.#checkDurable(process).catch(error => this.#failed(process, 'audit', error))
      await sleep(AUDIT_INTERVAL_MS)
    }
  }

  async #checkDurable({ wal, unchecked }: Process): Promise<void> {
    const audit = this.#audit
    await audit.catchUp(wal)
    while (unchecked.length > 0 && unchecked[0]!.index <= audit.lastIndex) audit.checkTotals(unchecked.shift()!)

    const table = this.#sqlite.committed.get(TABLE)!
    const indexes = table.rows.map(({ index }) => index)
    if (indexOf(table) <= audit.lastIndex) audit.checkTable(indexOf(table), indexes)
  }

  /** No import may be running. */
  async #checkAll(): Promise<void> {
    await this.#process.wal.sync()
    await this.#checkDurable(this.#process)
    this.#audit.checkAcknowledged()
  }

  import({ file: number }: Actions['import']): void {
    const [process, file] = [this.#process, this.#files[number]!]
    const controller = new AbortController()
    const onFinish = () => void (process.isDead || this.#audit.acknowledge(file.rows))
    const onError = (error: Error) => {
      // An Observable cannot wait for a paused log.
      const isRefused = file.call === 'appendTo' && isNoSpace(error)
      if (!controller.signal.aborted && !isRefused) this.#failed(process, 'import', error)
    }
    this.#audit.offer(file.rows)
    const done = importFile(process.wal, file, controller.signal)
      .then(onFinish, onError)
      .then(() => void process.imports.delete(controller))
    process.imports.set(controller, done)
  }

  abort(): void {
    for (const controller of this.#process.imports.keys()) controller.abort()
  }

  async drain(): Promise<void> {
    await Promise.all(this.#process.imports.values())
    await this.#waitForSpace()
    await this.#process.wal.drained()
    await this.#checkAll()
  }

  async restart({ how, damage }: Actions['restart']): Promise<void> {
    const process = this.#process
    process.mayFail = true
    if (how === 'close') {
      await process.wal.close().catch(error => {
        if (!isNoSpace(error) && !isSyncFailure(error)) throw error
      })
    } else {
      process.isDead = true
      this.#disk.crash(how, this.#random.below(1 << 30))
    }
    process.database.isOpen = false
    if (how === 'crash') this.#sqlite.losePower(this.#random)

    await this.#waitForSpace()
    if (damage !== undefined) damageCaches(this.#disk.fileSystem, DIRECTORY, '.filter', damage)
    await this.start()
  }

  async failSync(): Promise<void> {
    this.#process.mayFail = true
    await this.#disk.failSyncDuring(`${DIRECTORY}/0`, () => sleep(SECOND))
    await this.restart({ how: 'close' })
  }

  fillDisk({ freeBytes, forMs }: Actions['fillDisk']): void {
    this.#disk.fill(freeBytes, clock.now + forMs)
  }

  /** Imports all files at once, and again after power loss. */
  async finish(): Promise<void> {
    await this.drain()
    await this.#importAll()
    await this.restart({ how: 'crash' })
    await this.#importAll()

    const { wal, view } = this.#process
    this.#audit.checkFinalTotals(await firstValueFrom(view))
    while (indexOf(this.#sqlite.committed.get(TABLE)) < wal.lastIndex) await sleep(SECOND)
    await this.#checkAll()
  }

  async #importAll(): Promise<void> {
    for (const file of this.#files.keys()) this.import({ file })
    await this.drain()
  }
}
