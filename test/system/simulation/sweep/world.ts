import { isDeepStrictEqual } from 'node:util'
import { readCheckpoint } from '../../../../src/checkpoints/checkpoint-file.js'
import { SimulatedFileSystem } from '../../../../src/extensions/testing/simulated.js'
import type { SimulatedOperation } from '../../../../src/extensions/testing/simulation/operation.js'
import type { Wal } from '../../../../src/index.js'
import { FAULTS, InjectedFault } from '../../../helpers/disks/faults.js'
import { type Run, withoutValues } from '../run.js'
import { after, clock, SECOND, sleep } from '../time.js'
import type { Plan } from './plan.js'

/** The consumer that is added while the service runs. */
export const NEWCOMER = 'newcomer'

/** Longer than the delay of a retry, so that retries fail too. */
const OUTAGE_MS = 3 * SECOND
/** Long enough for retention to act on what it believes after the fault. */
const POWER_LOSS_AFTER_MS = 1.2 * SECOND
/** Any other code would tell the operator that data is damaged or lost, or that the program is wrong. */
const CODES_OF_A_FAULT = ['WAL_IO', 'WAL_NO_SPACE', 'WAL_FAILED', 'WAL_CLOSED']

/** What outlives a process of the service: its disk, the systems that it writes to, and what it has acknowledged. */
export class World {
  readonly run: Run
  readonly plan: Plan
  fs = new SimulatedFileSystem()
  /** Every I/O call so far. */
  readonly calls: SimulatedOperation[] = []
  /** The data of each entry, from index 1. No two are equal. */
  readonly acknowledged: string[] = []
  readonly bucket = new Map<string, Buffer>()
  readonly received = { mailer: new Set<string>(), webhooks: new Set<string>() }
  readonly view = { position: null as string | null, rows: [] as string[] }
  snapshotIndex = 0
  hasRestarted = false
  /** When the first call failed. */
  faultAt: number | undefined
  readonly #fault: InjectedFault | undefined

  constructor(plan: Plan, run: Run) {
    this.plan = plan
    this.run = run
    // An upload would otherwise take longer than the new consumer's write, whether it waits for that or not.
    this.fs.slow = ({ path }) => sleep(path.includes(NEWCOMER) ? 10 : 0.1)
    // Unlike onOperation, a filter also sees reads.
    this.fs.failNth(Infinity, { filter: call => this.calls.push(call) > 0 })
    this.#fault = plan.fault && this.#inject(plan.fault)
  }

  #inject({ name, nth, course, pathAtRestart }: NonNullable<Plan['fault']>): InjectedFault {
    const { fault } = FAULTS.find(kind => kind.name === name)!
    let onlyPath = pathAtRestart
    const isArmed = () => this.hasRestarted || pathAtRestart === undefined
    const filter = (call: SimulatedOperation) =>
      isArmed() && fault.filter!(call) && call.path === (onlyPath ?? call.path)
    const injected = new InjectedFault({ ...fault, filter, sticky: course.endsWith('for-a-while') }, nth)
    injected.onFire = ({ kind, path }) => {
      this.run.trace('FAULT', kind, path)
      this.faultAt = clock.now
      after(OUTAGE_MS, () => injected.clear())
      if (course === 'same-file-for-a-while') onlyPath = path
      if (course === 'once-then-power-loss') after(POWER_LOSS_AFTER_MS, () => this.losePower())
    }
    injected.arm(this.fs)
    return injected
  }

  /** Whether a call may have failed since that time. */
  hasFaultSince(time: number): boolean {
    return this.faultAt !== undefined && this.faultAt + OUTAGE_MS >= time
  }

  /** After a power loss now, the new consumer must exist, and receive every entry after `index`. */
  judgeStart(index: number): void {
    const found = readCheckpoint(this.fs.crashImage({ seed: 0 }), `/log/consumers/${NEWCOMER}`)
    if (found.kind !== 'ok' || found.position.index > index) this.run.alarm(`safety:${NEWCOMER}:start`, found.kind)
  }

  losePower(): void {
    this.run.trace('power loss')
    this.#fault?.clear()
    this.fs = this.fs.crash({ seed: 0 })
  }

  /** A call may reject only after the fault, and only with an error that names an I/O problem. */
  judgeError(part: string, error: unknown): void {
    const { code, message } = Object(error)
    this.run.trace(part, 'rejects:', code, message)
    if (this.faultAt === undefined || !CODES_OF_A_FAULT.includes(code))
      this.run.alarm(`error:${part}:${code ?? withoutValues(message)}`, message)
  }

  /** `values` must be the acknowledged entries from `firstIndex` to `lastIndex`. */
  judgeEntries(part: string, values: readonly string[], firstIndex = 1, lastIndex = this.acknowledged.length): void {
    const expected = this.acknowledged.slice(firstIndex - 1, lastIndex)
    if (!isDeepStrictEqual(values, expected)) this.run.alarm(`safety:${part}:entries`, `[${values}], not [${expected}]`)
  }

  /** The log, or a copy of it, must be intact, and have each acknowledged entry that retention has kept. */
  async judgeLog(part: string, log: Wal<string>): Promise<void> {
    const { firstIndex } = log
    const values: string[] = []
    for await (const { data } of log.replay()) values.push(data)
    this.judgeEntries(part, values, firstIndex)
    const { ok, findings } = await log.verify()
    if (!ok) this.run.alarm(`safety:${part}:verify`, JSON.stringify(findings))
  }
}
