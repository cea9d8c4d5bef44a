// Callers decide with a view's update() beside plain appends, through crashes, failed fsyncs and full disks. The rules:
//
// - `decide` runs at most once, and sees exactly the entries before its own. Its entries are stored together.
// - What an answer, a refusal or a query has seen is still in the log after a crash.
// - A call that is refused stores nothing, and the view lives on.
// - Every call settles, and close() stores the calls that were made before it.
import { firstValueFrom, map, type Subscription } from 'rxjs'
import { type Entry, json, openWal, type Wal } from '../../../../src/index.js'
import { scanLog, type UpdatableView } from '../../../../src/rxjs.js'
import { fakeLogger } from '../../../helpers/fake-logger.js'
import { Random } from '../../../helpers/random.js'
import { type Application, type Run, type Scenario, withoutValues } from '../run.js'
import { clock, MINUTE, SECOND, sleep } from '../time.js'
import { Disk, isSyncFailure } from '../world/disk.js'
import { type Actions, generate, type Plan, REQUIRED, type Request } from './plan.js'

const DIRECTORY = '/log'
const PATIENCE_MS = 10 * MINUTE
const RETENTION = { maxBytes: 256 << 10, holdForConsumers: ['ids'] }
const PADDING = 'x'.repeat(400)
const REFUSAL = new Error('decide has refused as planned')
const POISON = new Error('evolve has failed as planned')

interface Fact {
  /** Unlike an index, it is never reused. */
  id: number
  /** The hash of the state that must precede this entry. Plain appends have none. */
  after?: number
  isPoison?: boolean
  padding: string
}

/** `ids` outlasts retention, so it stands in for the whole log. */
interface State {
  ids: number[]
  hash: number
}

/** What a caller was told: the log begins with `length` entries, whose ids have this hash. */
interface Claim {
  length: number
  hash: number
}

const mix = (hash: number, id: number) => (Math.imul(hash, 31) + id) | 0
const claimOf = ({ ids, hash }: State): Claim => ({ length: ids.length, hash })
const isNoSpace = (error: unknown) => Object(error).code === 'WAL_NO_SPACE'

export const updates: Application<Plan> = {
  weight: 1,
  generate,
  required: REQUIRED,
  isValid: ({ steps }) => steps.every(step => step.do !== 'call' || step.requests.length > 0),

  async run(scenario, run) {
    const shop = new Shop(scenario, run)
    await shop.start()
    const ending: Plan['steps'] = [{ do: 'drain' }, { do: 'restart', how: 'crash' }]
    for (const step of [...scenario.steps, ...ending]) {
      if (step.pauseMs !== undefined) await sleep(step.pauseMs)
      run.trace('STEP', step)
      const hangs = await Promise.race([shop[step.do](step as never), sleep(PATIENCE_MS).then(() => true)])
      if (hangs) run.alarm(`liveness:step-hangs:${step.do}`)
      if (run.alarms.size > 0) return
    }
  },
}

interface Process {
  readonly wal: Wal<Fact>
  readonly view: UpdatableView<State, Fact>
  readonly callers: Promise<void>[]
  subscription?: Subscription | undefined
  /** Its callers make no further request. */
  isStopping: boolean
  /** Its calls may fail in any way from now on. */
  mayFail: boolean
  /** The code of a crashed process keeps running for a moment, but nobody hears its answers. */
  isDead: boolean
}

/** Has a method for each step. */
class Shop {
  readonly #plan: Plan
  readonly #run: Run
  readonly #random: Random
  readonly #disk: Disk
  readonly #claims: Claim[] = []
  readonly #refusedIds = new Set<number>()
  /** The id that must follow each entry of a batch but the last. */
  readonly #successors = new Map<number, number>()
  #lastId = 0
  #process!: Process

  constructor(plan: Plan & Scenario, run: Run) {
    this.#plan = plan
    this.#run = run
    this.#random = new Random(plan.seed)
    this.#disk = new Disk(plan.seed, plan.diskLatencyMs ?? 0)
  }

  async start(): Promise<void> {
    await sleep(Math.max(0, this.#disk.fullUntil - clock.now) + 1)
    const { isBounded, saveIntervalMs, subscribes } = this.#plan
    const wal = await openWal(DIRECTORY, {
      fileSystem: this.#disk.fileSystem,
      encoding: json<Fact>(),
      logger: fakeLogger().logger,
      retention: isBounded && RETENTION,
      maxEntryBytes: 4096,
      maxBatchBytes: 8192,
    })
    const view = scanLog(wal, 'ids', {
      initial: (): State => ({ ids: [], hash: 0 }),
      evolve: (state, _, entry) => this.#evolve(state, entry),
      saveIntervalMs,
    })
    this.#process = { wal, view, callers: [], isStopping: false, mayFail: false, isDead: false }
    this.#judge(await firstValueFrom(view.pipe(map(({ ids }) => [...ids]))))
    if (subscribes) this.subscribe()
  }

  #evolve(state: State, { data: { id, after, isPoison }, index }: Entry<Fact>): State {
    if (index !== state.ids.length + 1 || (after !== undefined && after !== state.hash))
      this.#run.alarm('updates:wrong-decision', `entry ${index}`)
    state.ids.push(id)
    state.hash = mix(state.hash, id)
    if (isPoison) throw POISON
    return state
  }

  #judge(ids: number[]): void {
    const hashes = [0]
    for (const [offset, id] of ids.entries()) {
      hashes.push(mix(hashes[offset]!, id))
      if (this.#refusedIds.has(id)) this.#run.alarm('updates:refused-but-stored', `id ${id}`)
      if (this.#successors.has(id) && this.#successors.get(id) !== ids[offset + 1])
        this.#run.alarm('updates:half-batch', `id ${id}`)
    }
    const lost = this.#claims.find(({ length, hash }) => hashes[length] !== hash)
    if (lost) this.#run.alarm('updates:answer-taken-back', `${lost.length} entries, of which ${ids.length} remain`)
  }

  call({ callers, count, requests }: Actions['call']): void {
    const process = this.#process
    const caller = async () => {
      for (let n = 0; n < count && !process.isStopping; n++) {
        const claim = await this.#request(process, this.#random.pick(...requests)).catch(error =>
          this.#checkError(process, error),
        )
        if (claim && !process.isDead) this.#claims.push(claim)
        if (this.#random.chance(0.3)) await sleep(this.#random.below(5))
      }
    }
    for (let n = 0; n < callers; n++) process.callers.push(caller())
  }

  async #request({ wal, view }: Process, request: Request): Promise<Claim | undefined> {
    if (request === 'query') return firstValueFrom(view.pipe(map(claimOf)))
    if (request === 'append') return void (await wal.append({ id: ++this.#lastId, padding: PADDING }))

    let seen: Claim | undefined
    let facts: Fact[] = []
    try {
      await view.update(state => {
        if (seen !== undefined) this.#run.alarm('updates:decided-twice')
        seen = claimOf(state)
        if (request === 'refuse') throw REFUSAL
        facts = this.#factsFor(request, state.hash)
        return facts
      })
    } catch (error) {
      const isRefusal = error === REFUSAL || error === POISON || Object(error).code === 'WAL_BATCH_TOO_LARGE'
      if (!isRefusal) throw error
      if (request === 'store' || request === 'batch') this.#run.alarm('updates:refused-for-another-call', `${error}`)
      return seen
    }
    return { length: seen!.length + facts.length, hash: facts.reduce((hash, { id }) => mix(hash, id), seen!.hash) }
  }

  #factsFor(request: Request, stateHash: number): Fact[] {
    const count = { nothing: 0, batch: 3, poison: 2, oversized: 30 }[request as string] ?? 1
    let after = stateHash
    return Array.from({ length: count }, (_, offset) => {
      const id = ++this.#lastId
      const fact = { id, after, isPoison: request === 'poison' && offset === 1, padding: PADDING }
      after = mix(after, id)
      if (offset > 0) this.#successors.set(id - 1, id)
      if (request === 'poison' || request === 'oversized') this.#refusedIds.add(id)
      return fact
    })
  }

  #checkError(process: Process, error: Error): undefined {
    const isExplained = process.mayFail || isNoSpace(error)
    if (isExplained) this.#run.trace('request failed', error.message)
    else this.#run.alarm(`error:request:${withoutValues(error.message)}`, error.stack)
  }

  subscribe(): void {
    const process = this.#process
    if (process.subscription?.closed === false) return
    process.subscription = process.view.subscribe({ error: error => this.#checkError(process, error) })
  }

  unsubscribe(): void {
    this.#process.subscription?.unsubscribe()
  }

  async drain(): Promise<void> {
    await Promise.all(this.#process.callers)
  }

  async restart({ how }: Actions['restart']): Promise<void> {
    const process = this.#process
    process.isStopping = true
    if (how === 'close') {
      await this.#close(process)
    } else {
      process.isDead = process.mayFail = true
      this.#disk.crash(how, this.#random.below(1 << 30))
    }
    await this.start()
  }

  async #close(process: Process): Promise<void> {
    const isHealthy = !process.mayFail && process.wal.status === 'open' && this.#disk.fullUntil + MINUTE < clock.now
    const lastCall = this.#request(process, 'nothing').catch(error => {
      if (isHealthy && !this.#plan.isBounded) this.#run.alarm('updates:close-rejects-call', `${error}`)
    })
    process.mayFail = true
    await process.wal.close().catch(error => {
      if (!isNoSpace(error) && !isSyncFailure(error)) throw error
    })
    await Promise.all([lastCall, this.drain()])
  }

  async failSync(): Promise<void> {
    this.#process.mayFail = true
    await this.#disk.failSyncDuring(`${DIRECTORY}/0`, () => sleep(SECOND))
    await this.restart({ how: 'close' })
  }

  fillDisk({ freeBytes, forMs }: Actions['fillDisk']): void {
    this.#disk.fill(freeBytes, clock.now + forMs)
  }
}
