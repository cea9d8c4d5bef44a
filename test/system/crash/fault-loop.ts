import { SimulatedFileSystem } from '../../../src/testing/simulated.js'
import { Random } from '../../../src/testing/simulation/random.js'
import { seedRandomBytes } from './determinism.js'
import type { Scenario } from './explorer.js'
import { FAULTS, type FaultKind } from './faults.js'
import { Harness, type HarnessOptions } from './harness.js'
import { Oracle } from './oracle.js'
import { Violation } from './violation.js'
import { POLICIES } from './workload.js'

/** What is injected at the nth operation: an I/O error in the workload or in recovery, a close(), or an abort. */
export type Injection = 'run' | 'open' | 'close' | 'abort'

export interface Point {
  injection: Injection
  fault: string
  nth: number
  /** For 'open': the workload step at which the preceding crash happens. */
  step: number
}

export interface FaultFailure {
  workload: string
  policy: string
  seed: number
  point: Point
  message: string
  stack: string
}

export interface FaultOutcome {
  points: number
  failures: FaultFailure[]
}

type HarnessOverrides = Pick<HarnessOptions, 'fs' | 'oracle'> & Partial<HarnessOptions>

/** More operations than any workload performs. Guards against an endless loop. */
const MAX_OPERATIONS = 3000
const MAX_FAILURES = 5
export interface FaultEffort {
  /** Inject at every nth operation. */
  stride: number
  /** Number of crash images to recover with injected errors. */
  images: number
}

/**
 * Repeats a workload, failing a later file operation each time, until the fault no longer fires. Does the same for
 * recovery, and also closes the log or aborts its appends at each step.
 */
export class FaultLoop {
  readonly #scenario: Scenario
  readonly #effort: FaultEffort
  readonly #only: Point | undefined
  readonly #trace: ((line: string) => void) | undefined
  readonly #outcome: FaultOutcome = { points: 0, failures: [] }

  constructor(scenario: Scenario, effort: FaultEffort, only?: Point, trace?: (line: string) => void) {
    this.#scenario = scenario
    this.#effort = effort
    this.#only = only
    this.#trace = trace
  }

  async run(): Promise<FaultOutcome> {
    const faults = FAULTS.filter(({ name }) => this.#only === undefined || this.#only.fault === name)
    for (const kind of faults)
      await this.#loop({ injection: 'run', fault: kind.name, step: 0 }, nth => this.#fail(kind, nth))
    const steps = await this.#countSteps()
    const { images } = this.#effort
    for (let i = 1; i <= images; i++) {
      const step = this.#only?.step ?? Math.max(1, Math.floor((steps * i) / images) - (this.#scenario.seed % 7))
      for (const kind of faults)
        await this.#loop({ injection: 'open', fault: kind.name, step }, nth => this.#failRecovery(kind, nth, step))
    }
    for (const injection of ['close', 'abort'] as const)
      await this.#loop({ injection, fault: '', step: 0 }, nth => this.#interrupt(injection, nth))
    return this.#outcome
  }

  /** Repeats until `attempt` returns false, which means that its fault did not fire. */
  async #loop(point: Omit<Point, 'nth'>, attempt: (nth: number) => Promise<boolean>): Promise<void> {
    const { failures } = this.#outcome
    const only = this.#only
    if (only !== undefined && (only.injection !== point.injection || only.step !== point.step)) return
    const { stride } = this.#effort
    for (let nth = only?.nth ?? 1 + (this.#scenario.seed % stride); failures.length < MAX_FAILURES; nth += stride) {
      if (nth > MAX_OPERATIONS) throw new Error(`${point.injection} ${point.fault} does not terminate`)
      if (!(await this.#attempt({ ...point, nth }, attempt)) || only !== undefined) return
    }
  }

  async #attempt(point: Point, attempt: (nth: number) => Promise<boolean>): Promise<boolean> {
    const restore = seedRandomBytes(this.#scenario.seed)
    try {
      this.#outcome.points++
      return await attempt(point.nth)
    } catch (error) {
      if (!(error instanceof Violation)) throw error
      const { workload, policy, seed } = this.#scenario
      const { message, stack = '' } = error
      this.#outcome.failures.push({ workload: workload.name, policy, seed, point, message, stack })
      return true
    } finally {
      restore()
    }
  }

  async #fail({ fault }: FaultKind, nth: number): Promise<boolean> {
    const fs = new SimulatedFileSystem({ seed: this.#scenario.seed })
    const armed = fs.failNth(nth, fault)
    const clearFaults = () => fs.clearFaults()
    const harness = this.#createHarness({ fs, oracle: this.#emptyOracle(), clearFaults, slow: true })
    if (this.#trace) this.#traceFaults(fs, armed)
    await this.#scenario.workload.run(harness)
    fs.clearFaults()
    await this.#checkDurability(harness, nth)
    return armed.fired > 0
  }

  async #failRecovery({ fault }: FaultKind, nth: number, step: number): Promise<boolean> {
    const image = await this.#imageAt(step)
    const { fs } = image
    const armed = fs.failNth(nth, fault)
    const harness = this.#createHarness({ ...image, clearFaults: () => fs.clearFaults() })
    if (this.#trace) this.#traceFaults(fs, armed)
    await harness.open()
    const { fired } = armed
    fs.clearFaults()
    harness.append()
    await harness.settle()
    await this.#checkDurability(harness, nth)
    return fired > 0
  }

  #traceFaults(fs: SimulatedFileSystem, armed: { readonly fired: number }): void {
    const { slow } = fs
    let traced = 0
    fs.slow = operation => {
      if (armed.fired > traced) this.#trace?.(`fails: ${operation.kind} ${operation.path}`)
      traced = armed.fired
      return slow?.(operation)
    }
  }

  async #interrupt(injection: 'close' | 'abort', nth: number): Promise<boolean> {
    const controller = new AbortController()
    let happened = false
    const onStep = (harness: Harness) => {
      // Do not close before the recovered contents have been checked.
      if (happened || harness.steps < nth || (injection === 'close' && harness.isOpening)) return
      happened = true
      if (injection === 'abort') controller.abort(new Error('aborted'))
      else if (harness.wal?.status === 'open') harness.startClose()
    }
    const fs = new SimulatedFileSystem({ seed: this.#scenario.seed })
    const harness = this.#createHarness({
      fs,
      oracle: this.#emptyOracle(),
      onStep,
      signal: controller.signal,
      slow: true,
    })
    await this.#scenario.workload.run(harness)
    await harness.settle()
    await this.#checkDurability(harness, nth)
    return happened
  }

  /** Checks that acknowledged entries survive a power loss, a kill and a clean shutdown. */
  async #checkDurability(harness: Harness, nth: number): Promise<void> {
    harness.observe()
    const { fs, oracle } = harness
    await this.#check({ fs: fs.crashImage({ seed: 0 }), oracle: oracle.afterPowerLoss() })
    if (nth % 2 === 0) await this.#check({ fs: fs.crashImage({ seed: nth }), oracle: oracle.afterPowerLoss() })
    else await this.#check({ fs: fs.killImage({ seed: nth }), oracle: oracle.afterKill() })
    await harness.close()
    await harness.open()
    await harness.close()
    // The reopen has read from the page cache, which hides the pages that a failed fsync has lost.
    await this.#check({ fs: harness.fs.crashImage({ seed: 0 }), oracle: harness.oracle.afterPowerLoss() })
  }

  async #check(config: HarnessOverrides): Promise<void> {
    const harness = this.#createHarness(config)
    await harness.open()
    harness.append()
    await harness.settle()
  }

  async #imageAt(step: number): Promise<HarnessOverrides> {
    const { seed, workload } = this.#scenario
    const random = new Random(seed + step)
    let image: HarnessOverrides | undefined
    const onStep = ({ steps, fs, oracle }: Harness) => {
      if (steps !== step) return
      if (random.chance(0.5))
        image = { fs: fs.crashImage({ seed: random.below(1e6) }), oracle: oracle.afterPowerLoss() }
      else image = { fs: fs.killImage({ seed: random.below(1e6) }), oracle: oracle.afterKill() }
    }
    const harness = this.#createHarness({ fs: new SimulatedFileSystem({ seed }), oracle: this.#emptyOracle(), onStep })
    await workload.run(harness)
    return image!
  }

  async #countSteps(): Promise<number> {
    const harness = this.#createHarness({ fs: new SimulatedFileSystem(), oracle: this.#emptyOracle() })
    await this.#scenario.workload.run(harness)
    return harness.steps
  }

  #emptyOracle(): Oracle {
    const { startIndex = 1, headMayAdvance } = this.#scenario.workload
    return new Oracle({ firstIndex: startIndex, entries: [] }, headMayAdvance)
  }

  #createHarness(config: HarnessOverrides): Harness {
    const { workload, policy, seed } = this.#scenario
    const options = (harness: Harness) => ({
      ...workload.options?.(harness),
      startIndex: workload.startIndex ?? 1,
      ...POLICIES[policy],
    })
    return new Harness({ seed, options, slow: false, onStep: () => undefined, trace: this.#trace, ...config })
  }
}
