// Imports growing sources with `rotateBy` or `rotateAfter`, and a producer or `uniqueBy`, through aborts, crashes, failed fsyncs
// and full disks. The rules:
//
// - Each valid record is stored once and in order, and none is lost once an import has finished.
// - `uniqueBy` refuses a record as too old only if retention may have deleted it.
// - In each import, `rotateBy` or `rotateAfter` gets each valid record once and in order.
// - No segment has two days, unless the log has warned that it could not create one.
// - Each segment starts for a reason: another day, a restart, or a lack of space.
import { json, openWal, type Wal } from '../../../../src/index.js'
import { Random } from '../../../helpers/random.js'
import { type Application, type Run, type Scenario, withoutValues } from '../run.js'
import { clock, MINUTE, SECOND, sleep } from '../time.js'
import { Disk, isSyncFailure } from '../world/disk.js'
import { Audit } from './audit.js'
import { type Actions, generate, type Plan, REQUIRED } from './plan.js'
import { isValid, type Reading, Source } from './source.js'

const DIRECTORY = '/log'
const AUDIT_INTERVAL_MS = SECOND
const PATIENCE_MS = 10 * MINUTE
const RETENTION = { maxBytes: 256 << 10, holdForConsumers: ['audit'] }

const validate = (value: unknown) => (isValid(value as Reading) ? {} : { issues: [{ message: 'no day' }] })
const schema = { '~standard': { version: 1, vendor: 'simulation', validate } } as const
const isNoSpace = (error: unknown) => Object(error).code === 'WAL_NO_SPACE'

export const recorder: Application<Plan> = {
  weight: 1,
  generate,
  required: REQUIRED,
  isValid: ({ sources, steps }) => steps.every(step => !('source' in step) || step.source < sources.length),

  async run(scenario, run) {
    const operator = new Operator(scenario, run)
    await operator.start()
    for (const step of [...scenario.steps, { do: 'finish', pauseMs: undefined } as const]) {
      if (step.pauseMs !== undefined) await sleep(step.pauseMs)
      run.trace('STEP', step)
      const hangs = await Promise.race([operator[step.do](step as never), sleep(PATIENCE_MS).then(() => true)])
      if (hangs) run.alarm(`liveness:step-hangs:${step.do}`)
      if (run.alarms.size > 0) return
    }
  },
}

interface Process {
  readonly wal: Wal<Reading>
  /** The running imports. */
  readonly imports: Map<Source, { done: Promise<void>; controller: AbortController }>
  /** Its calls may fail in any way from now on. */
  isEnding: boolean
  hasImported: boolean
}

/** Has a method for each step. */
class Operator {
  readonly #plan: Plan
  readonly #run: Run
  readonly #random: Random
  readonly #disk: Disk
  readonly #sources: Source[]
  readonly #audit: Audit
  #process!: Process

  constructor(plan: Plan & Scenario, run: Run) {
    this.#plan = plan
    this.#run = run
    this.#random = new Random(plan.seed)
    this.#disk = new Disk(plan.seed, plan.diskLatencyMs ?? 0)
    const hasMarkers = plan.hasMarkers === true
    this.#sources = plan.sources.map((source, id) => new Source(id, source, hasMarkers, run))
    this.#audit = new Audit(this.#sources, hasMarkers, run)
    this.#audit.mayRotateAnywhere = plan.isBounded === true
  }

  async start(): Promise<void> {
    await this.#waitForSpace()
    const { format, sync, highWaterMark, isBounded } = this.#plan
    const warn = (_fields: object, message?: string) => {
      if (message?.startsWith('rotation delayed')) this.#audit.mayJoinDays = true
    }
    const wal = await openWal(DIRECTORY, {
      fileSystem: this.#disk.fileSystem,
      encoding: json<Reading>({ schema } as never),
      logger: { debug() {}, info() {}, warn, error() {} },
      retention: isBounded && RETENTION,
      format,
      sync,
      highWaterMark,
    })
    this.#process = { wal, imports: new Map(), isEnding: false, hasImported: false }
    this.#audit.restarts.add(wal.segments().at(-1)!.firstIndex).add(wal.lastIndex + 1)
    // Without fsync, a finished import promises nothing beyond its process.
    if (sync === 'never') for (const source of this.#sources) source.acknowledged = 0
    await this.#checkStored()
    void this.#auditPeriodically(this.#process)
  }

  #waitForSpace(): Promise<void> {
    return sleep(Math.max(0, this.#disk.fullUntil - clock.now) + 1)
  }

  async #checkStored(): Promise<void> {
    const { wal } = this.#process
    await wal.sync()
    await this.#audit.catchUp(wal)
    for (const [id, { acknowledged }] of this.#sources.entries()) {
      const count = this.#audit.countOf(id)
      if (count < acknowledged) this.#run.alarm('recorder:lost-record', `${count} of ${acknowledged} in source ${id}`)
    }
  }

  async #auditPeriodically(process: Process): Promise<void> {
    const { wal } = process
    while (!process.isEnding) {
      try {
        await this.#audit.catchUp(wal)
        if (this.#plan.isBounded) await wal.consumer('audit').checkpoint(this.#audit.lastIndex)
      } catch (error) {
        if (!process.isEnding && !isNoSpace(error)) this.#run.uncaught(error)
      }
      await sleep(AUDIT_INTERVAL_MS)
    }
  }

  import({ source: id, records }: Actions['import']): void {
    const [process, source] = [this.#process, this.#sources[id]!]
    source.grow(records, this.#random)
    if (process.imports.has(source)) return

    process.hasImported = true
    const controller = new AbortController()
    const onError = (error: Error) => {
      // An Observable cannot wait for a paused log.
      const isRefused = source.plan.call === 'appendTo' && isNoSpace(error)
      if (process.isEnding || controller.signal.aborted || isRefused) this.#run.trace('import failed', error.message)
      else this.#run.alarm(`error:import:${withoutValues(error.message)}`, error.stack)
    }
    const done = source
      .importInto(process.wal, controller.signal, () => this.#audit.countOf(id))
      .catch(onError)
      .then(() => void process.imports.delete(source))
    process.imports.set(source, { done, controller })
  }

  abort({ source }: Actions['abort']): void {
    this.#process.imports.get(this.#sources[source]!)?.controller.abort()
  }

  async drain(): Promise<void> {
    for (const { done } of this.#process.imports.values()) await done
  }

  async restart({ how }: Actions['restart']): Promise<void> {
    this.#process.isEnding = true
    if (how === 'close') {
      if (!this.#process.hasImported) this.#audit.uncheckedCuts.add(this.#process.wal.lastIndex + 1)
      await this.#process.wal.close().catch(error => {
        if (!isNoSpace(error) && !isSyncFailure(error)) throw error
      })
    } else {
      // The warning follows the write into the old segment.
      if (this.#disk.fullUntil + SECOND > clock.now) this.#audit.mayJoinDays = true
      this.#disk.crash(how, this.#random.below(1 << 30))
    }
    await this.start()
  }

  async failSync(): Promise<void> {
    this.#process.isEnding = true
    await this.#disk.failSyncDuring(`${DIRECTORY}/0`, () => sleep(SECOND))
    await this.restart({ how: 'close' })
  }

  fillDisk({ freeBytes, forMs }: Actions['fillDisk']): void {
    this.#audit.mayRotateAnywhere = true
    this.#disk.fill(freeBytes, clock.now + forMs)
  }

  /** Imports every source to its end. */
  async finish(): Promise<void> {
    await this.#waitForSpace()
    await this.drain()
    for (const [id, source] of this.#sources.entries()) {
      do {
        await this.#process.wal.drained()
        this.import({ source: id, records: 0 })
        await this.drain()
      } while (source.acknowledged < source.valid.length && this.#run.alarms.size === 0)
    }
    await this.#checkStored()
  }
}
