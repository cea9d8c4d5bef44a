import { type Aggregates, aggregates, json, openWal, type Wal, type WalError } from '../../../src/index.js'
import { Random } from '../random.js'
import type { Run, Scenario } from '../run.js'
import { clock, MINUTE, productTimers, sleep } from '../time.js'
import { Disk } from '../world/disk.js'

/** Each step starts `pauseMs` after the previous one. Commands, and the writes of states, continue in the background. */
export type Step = { pauseMs: number } & (
  | { do: 'commands'; key: string; count: number; events: number }
  | { do: 'erase'; key: string }
  | { do: 'truncateAfter'; count: number }
  | { do: 'fillDisk'; freeBytes: number; forMs: number }
  | { do: 'flipBit'; bytesBeforeEnd: number }
  | { do: 'crash' | 'kill' | 'restart' | 'deploy' }
)

export interface Plan {
  sync?: 'always' | 'never' | undefined
  diskLatencyMs?: number | undefined
  maxCached?: number | undefined
  segmentMaxBytes?: number | undefined
  steps: Step[]
}

/** The first event of a command has an email address that no other has, and the digest that the command saw. */
type Event = { n: number; email?: string; saw?: number; release?: number }
type State = { digest: number; email: string }

const LOG = '/log'
const STATES = `${LOG}/states`
/** What a command or a maintenance call may reject with in this world. */
const EXPECTED = ['WAL_NO_SPACE', 'WAL_CLOSED', 'WAL_BACKPRESSURE', 'WAL_TRUNCATED', 'WAL_OUTCOME_UNKNOWN']

const ignore = () => {}
/** Without a logger, the log of a crashed process would print warnings. */
const logger = { debug: ignore, info: ignore, warn: ignore, error: ignore }

const initial = (): State => ({ digest: 0, email: '' })

/** A helper of `evolve` whose result changes with each release. */
function apply(release: number, state: State, event: Event): State {
  return { digest: (state.digest * 31 + event.n + release) % 1_000_003, email: event.email ?? state.email }
}

export class Service {
  readonly #plan: Plan
  readonly #run: Run
  readonly #random: Random
  readonly #disk: Disk
  #wal!: Wal<Event>
  #customers!: Aggregates<State, Event>
  #release = 1
  #commands = 0
  #folded = 0
  /** The addresses that compact() has reported as erased. */
  readonly #erased = new Set<string>()
  /** A truncation may have removed a deletion that was applied, which leaves a key without its first entries. */
  #hasTruncatedErasure = false

  constructor(scenario: Plan & Scenario, run: Run) {
    this.#plan = scenario
    this.#run = run
    this.#random = new Random(scenario.seed)
    this.#disk = new Disk(scenario.seed, scenario.diskLatencyMs ?? 0)
  }

  async run(): Promise<void> {
    await this.#open()
    for (const step of this.#plan.steps) {
      await sleep(step.pauseMs)
      this.#run.trace('step', step)
      await this.#perform(step)
    }

    // Once the world is calm, a restart must be cheap.
    await this.#waitForSpace()
    await sleep(MINUTE)
    await this.#restart()
    await this.#restart()
    if (this.#folded >= 100) this.#run.alarm('snapshots:not-used', `a load folded ${this.#folded} events`)
    await this.#close()
  }

  async #perform(step: Step): Promise<void> {
    const wal = this.#wal
    const { fileSystem } = this.#disk
    const onError = (error: unknown) => fileSystem.crashed || this.#ignoreExpected(error)
    switch (step.do) {
      case 'commands':
        for (let i = 0; i < step.count; i++) void this.#command(step.key, step.events).catch(onError)
        return
      case 'erase':
        return this.#erase(step.key).catch(this.#ignoreExpected)
      case 'truncateAfter':
        // A full disk fails a log that it interrupts in a truncation.
        await this.#waitForSpace()
        this.#hasTruncatedErasure ||= this.#erased.size > 0
        return wal.truncateAfter(Math.max(0, wal.committedIndex - step.count)).catch(this.#ignoreExpected)
      case 'fillDisk':
        return this.#disk.fill(step.freeBytes, clock.now + step.forMs)
      case 'flipBit':
        for (const path of this.#files(STATES))
          if (fileSystem.contents(path).length > 0) this.#disk.flipBit({ path, bytesBeforeEnd: step.bytesBeforeEnd })
        return
      case 'deploy':
        return this.#restart(this.#release + 1)
      case 'restart':
        return this.#restart()
      default:
        this.#disk.crash(step.do, this.#random.below(4))
        this.#checkErased()
        return this.#open()
    }
  }

  readonly #ignoreExpected = (error: unknown): void => {
    if (!EXPECTED.includes((error as WalError).code)) this.#run.uncaught(error)
  }

  #waitForSpace(): Promise<void> {
    return sleep(Math.max(0, this.#disk.fullUntil - clock.now) + 1)
  }

  // ---- The application

  async #open(): Promise<void> {
    const { sync, segmentMaxBytes, maxCached } = this.#plan
    await this.#waitForSpace()
    const { fileSystem } = this.#disk
    this.#wal = await openWal(LOG, { fileSystem, encoding: json<Event>(), sync, segmentMaxBytes, logger })

    const release = this.#release
    const evolve = (state: State, event: Event) => {
      this.#folded++
      return apply(release, state, event)
    }
    this.#customers = aggregates(this.#wal, { initial, evolve, maxCached, snapshots: `customers-${release}` })
    await this.#checkStates()
  }

  async #close(): Promise<void> {
    await this.#wal.close().catch(this.#ignoreExpected)
    const { operations } = this.#disk
    await sleep(MINUTE)
    const isBusy = this.#disk.operations > operations || productTimers().length > 0
    if (isBusy || this.#disk.fileSystem.openFiles > 0) this.#run.alarm('snapshots:active-after-close')
  }

  async #restart(release = this.#release): Promise<void> {
    await this.#close()
    this.#release = release
    await this.#open()
  }

  #command(key: string, events: number): Promise<unknown> {
    const email = `<${++this.#commands}@example.com>`
    const release = this.#release
    const rest = Array.from({ length: events - 1 }, () => ({ n: this.#random.below(100) }))
    return this.#customers.update(key, ({ digest }) => [{ n: 0, email, saw: digest, release }, ...rest])
  }

  async #erase(key: string): Promise<void> {
    const wal = this.#wal
    const deletion = await wal.deleteKey(key, { n: 0 })
    const entries = await wal.replay({ to: deletion }).toArray()
    const { compactedIndex } = await wal.compact()
    if (compactedIndex < deletion) return this.#run.alarm('snapshots:erasure-unfinished')

    for (const entry of entries) if (entry.key === key && entry.data.email) this.#erased.add(entry.data.email)
    this.#checkErased()
  }

  // ---- Oracles

  #files(directory: string): string[] {
    const { fileSystem } = this.#disk
    const exists = directory === LOG || fileSystem.listSync(LOG).includes('states')
    const paths = exists ? fileSystem.listSync(directory).map(name => `${directory}/${name}`) : []
    return paths.filter(path => path !== STATES)
  }

  #checkErased(): void {
    for (const path of [...this.#files(LOG), ...this.#files(STATES)]) {
      const emails =
        this.#disk.fileSystem
          .contents(path)
          .toString('latin1')
          .match(/<\d+@example\.com>/g) ?? []
      const found = emails.find(email => this.#erased.has(email))
      if (found !== undefined) this.#run.alarm('snapshots:not-erased', `${found} is in ${path}`)
    }
  }

  /** Compares the loads of a new process, and what every stored command saw, with a replay. Leaves the longest fold. */
  async #checkStates(): Promise<void> {
    let longestFold = 0
    for (const key of await this.#wal.keys().toArray()) {
      const failure = (error: WalError) => {
        if (error.code !== 'WAL_TRUNCATED' || !this.#hasTruncatedErasure) throw error
        return error.code
      }
      const expected = await this.#replay(key).catch(failure)
      this.#folded = 0
      const found = await this.#customers.load(key).then(({ state }) => state, failure)
      longestFold = Math.max(longestFold, this.#folded)

      const [a, b] = [found, expected].map(value => JSON.stringify(value))
      if (a !== b) this.#run.alarm('snapshots:wrong-state', `${key} loads as ${a}, and replays as ${b}`)
    }
    this.#folded = longestFold
  }

  async #replay(key: string): Promise<State> {
    // The state as each release computes it.
    let states = Array.from({ length: this.#release + 1 }, initial)
    for (const { index, data } of await this.#wal.replay({ key }).toArray()) {
      if (data.release !== undefined && data.saw !== states[data.release]!.digest)
        this.#run.alarm('snapshots:wrong-state', `the command at ${index} decided on a wrong state`)
      states = states.map((state, release) => apply(release, state, data))
    }
    return states[this.#release]!
  }
}
