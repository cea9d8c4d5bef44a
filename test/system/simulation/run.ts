import type { Sizes } from '../../../src/common/tuning.js'
import type { Random } from '../../helpers/random.js'
import { clock, runTimers, SECOND } from './time.js'

/** Plain JSON that determines a run completely, so that it can be shrunk, stored and read. */
export interface Scenario {
  /** A name in applications.ts. */
  application: string
  /** Seeds the choices during the run, such as latencies and jitter. */
  seed: number
}

/** A kind of program to simulate. `Plan` is its part of a scenario. */
export interface Application<Plan> {
  /** Its share of the seeds, relative to the other applications. */
  weight: number
  /** Internal thresholds to lower during its runs. */
  sizes?: Partial<Sizes>
  generate(random: Random): Plan
  /** Runs the program, its world and its oracles in virtual time. */
  run(scenario: Plan & Scenario, run: Run): Promise<void>
  /** Shrinking removes array items, and every property whose name is not listed here. */
  required: readonly string[]
  /** Rejects a shrunk plan whose parts no longer fit together. */
  isValid?(plan: Plan): boolean
}

export interface RunOptions {
  /** Prints what happens. */
  trace?: boolean | undefined
  /** Ends the run at the first alarm whose name starts with this. */
  stopAt?: string | undefined
}

/** Collects what happens in one run. */
export class Run {
  /** The first detail of each alarm, by name. */
  readonly alarms = new Map<string, string>()
  /** A hash of the times of all traced events. Two runs of a scenario must agree on it. */
  fingerprint = 0
  readonly #options: RunOptions
  #isDone = false

  constructor(options: RunOptions) {
    this.#options = options
  }

  /** Reports a broken promise. `name` is `family:what`, without values, so that equal faults have equal names. */
  alarm(name: string, detail = ''): void {
    if (this.alarms.has(name)) return
    this.alarms.set(name, `at ${Math.round(clock.now / SECOND)} s: ${detail}`)
    this.trace('ALARM', name, detail)
    if (this.#options.stopAt !== undefined && name.startsWith(this.#options.stopAt)) this.#isDone = true
  }

  trace(...values: unknown[]): void {
    this.fingerprint = (Math.imul(this.fingerprint, 31) + Math.floor(clock.now * 1000)) | 0
    if (!this.#options.trace) return
    const words = values.map(value => (typeof value === 'object' ? JSON.stringify(value) : value))
    console.log((clock.now / SECOND).toFixed(3).padStart(9), words.join(' '))
  }

  /** Handles an error that nothing else has caught. */
  readonly uncaught = (error: unknown): void => {
    const { code, message, stack } = Object(error)
    // The code of a crashed process keeps running until it touches the disk.
    if (code !== 'SIM_CRASHED') this.alarm(`error:uncaught:${withoutValues(message)}`, stack)
  }

  async execute<Plan>(application: Application<Plan>, scenario: Plan & Scenario): Promise<this> {
    const finish = () => (this.#isDone = true)
    process.on('unhandledRejection', this.uncaught)
    const ending = await runTimers(scenario.seed, {
      start: () => void application.run(scenario, this).catch(this.uncaught).then(finish),
      isDone: () => this.#isDone,
      onError: this.uncaught,
    })
    process.off('unhandledRejection', this.uncaught)

    if (ending !== 'done') this.alarm(`liveness:${ending}`)
    return this
  }
}

/** Makes a message fit for the name of an alarm. */
export function withoutValues(message: unknown): string {
  return String(message).replace(/\/\S+/g, 'PATH').replace(/\d+/g, 'N').slice(0, 60)
}
