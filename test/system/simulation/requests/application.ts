// A service on shareWal() that stores requests with atomicWritable(). Its clients retry through kills, handovers, full
// disks, failed fsyncs and power loss. In the end, the log must bear out every answer.
import type { SharedWal } from '../../../../src/extensions/shared/index.js'
import { shareWith } from '../../../../src/extensions/shared/share.js'
import { type Entry, json, type Wal } from '../../../../src/index.js'
import { type Deferred, deferred } from '../../../../src/util/waiters.js'
import { isSuccess, send } from '../../../helpers/atomic-writes.js'
import { Random } from '../random.js'
import type { Application, Run, Scenario } from '../run.js'
import { after, clock, MINUTE, SECOND, sleep } from '../time.js'
import { Disk } from '../world/disk.js'
import { Machine, Process } from '../world/processes.js'

const FAULTS = ['powerLoss', 'powerLossAfterDuplicate', 'kill', 'restart', 'freeze', 'fillDisk', 'failSync'] as const
const FAULTS_END_AT = 5 * SECOND
/** The errors that a fault explains. ECONNRESET stands for a server that has died. */
const RETRIED = [
  'ECONNRESET',
  'WAL_CLOSED',
  'WAL_FAILED',
  'WAL_IO',
  'WAL_NO_SPACE',
  'WAL_OUTCOME_UNKNOWN',
  'WAL_TIMEOUT',
]

interface Step {
  at: number
  /** `kill`, `restart` and `freeze` hit the owner. */
  do: (typeof FAULTS)[number]
}

interface Plan {
  processes: number
  /** The number of idempotency keys, each of which several clients use. */
  keys: number
  format?: 'ndjson' | undefined
  diskLatencyMs?: number | undefined
  steps: Step[]
}

interface Server {
  readonly process: Process
  readonly exit: Deferred<'ECONNRESET'>
  /** Undefined until the process has joined. */
  wal?: SharedWal<unknown>
}

/** What a client has sent, and its final answer. */
interface Exchange {
  key: string
  records: unknown[]
  answer: string | number
}

export const requests: Application<Plan> = {
  weight: 1,
  generate: random => ({
    processes: random.pick(1, 2, 3),
    keys: random.pick(30, 80),
    format: random.maybe(0.3, 'ndjson'),
    diskLatencyMs: random.pick(1, 5, 20),
    steps: Array.from({ length: random.pick(2, 5, 10) }, () => ({
      at: random.below(FAULTS_END_AT),
      do: random.pick(...FAULTS),
    })),
  }),
  run: (scenario, run) => new Service(scenario, run).run(),
  required: ['processes', 'keys', 'steps', 'at', 'do'],
}

class Service {
  readonly #plan: Plan
  readonly #run: Run
  readonly #random: Random
  readonly #machine: Machine
  readonly #servers = new Set<Server>()
  readonly #exchanges: Exchange[] = []
  #losesPowerAfterDuplicate = false

  constructor(scenario: Plan & Scenario, run: Run) {
    this.#plan = scenario
    this.#run = run
    this.#random = new Random(scenario.seed)
    this.#machine = new Machine(new Disk(scenario.seed, scenario.diskLatencyMs ?? 0))
  }

  async run(): Promise<void> {
    const { processes, keys, steps } = this.#plan
    for (let i = 0; i < processes; i++) this.#start()
    for (const step of steps) after(step.at, () => this.#perform(step))

    const clients = Array.from({ length: keys }, (_, i) => this.#useKey(`k${i}`))
    const deadline = after(2 * MINUTE, () => this.#run.alarm('liveness:request-never-answered'))
    await Promise.all([...clients, sleep(FAULTS_END_AT)])
    deadline.cancel()

    this.#losePower()
    while (this.#owner() === undefined) await sleep(100)
    checkAnswers(this.#exchanges, await this.#owner()!.wal!.replay().toArray(), this.#run)
  }

  // ---- Clients

  /** Two clients send the same records. Another sends records that differ only at the end, or are invalid there. */
  async #useKey(key: string): Promise<void> {
    const random = this.#random
    const records = Array.from({ length: random.pick(1, 2, 6) }, (_, i) => `${key}/${i}`.padEnd(random.below(1500)))
    const others = records.with(-1, random.pick('other', null) as string)
    await sleep(random.below(FAULTS_END_AT))
    await Promise.all([records, records, others].map(body => this.#post(key, body)))
  }

  async #post(key: string, records: unknown[]): Promise<void> {
    for (await sleep(this.#random.pick(0, 2, 500)); ; await sleep(300)) {
      const server: Server | undefined = this.#random.pick(...this.#servers)
      if (server?.wal === undefined) continue
      const answer = await Promise.race([server.exit.promise, send(server.wal, key, records)])
      this.#run.trace(key, answer)
      if (RETRIED.includes(String(answer))) continue

      this.#exchanges.push({ key, records, answer })
      if (this.#losesPowerAfterDuplicate && String(answer).startsWith('duplicate')) this.#losePower()
      return
    }
  }

  // ---- Servers

  #owner(): Server | undefined {
    return [...this.#servers].find(({ wal }) => wal?.isOwner)
  }

  #start(): void {
    const server: Server = { process: new Process(this.#machine), exit: deferred() }
    this.#servers.add(server)
    const options = {
      encoding: json(),
      format: this.#plan.format,
      timeoutMs: 2 * SECOND,
      reserveBytes: 32 << 10,
      segmentMaxBytes: 64 << 10,
      logger: { debug() {}, info() {}, warn() {}, error() {} },
      // A process whose log has failed keeps answering until a health check ends it.
      onOwner: (owned: Wal<unknown>) => void owned.once('fail', () => after(400, () => this.#kill(server))),
    }
    shareWith('/service', options as never, server.process).then(
      wal => (server.wal = wal as never),
      () => this.#kill(server),
    )
  }

  /** A process manager starts another one. */
  #kill(server: Server): void {
    if (!this.#servers.delete(server)) return
    server.process.kill()
    server.exit.resolve('ECONNRESET')
    after(150, () => this.#start())
  }

  #losePower(): void {
    this.#run.trace('power loss')
    this.#losesPowerAfterDuplicate = false
    for (const server of this.#servers) this.#kill(server)
    this.#machine.disk.crash('crash', this.#random.below(5))
  }

  #perform(step: Step): void {
    this.#run.trace('step', step)
    const { disk } = this.#machine
    const owner = this.#owner()
    const isSegment = (path: string) => /\.(wal|ndjson)$/.test(path)

    if (step.do === 'powerLoss') this.#losePower()
    else if (step.do === 'powerLossAfterDuplicate') this.#losesPowerAfterDuplicate = true
    else if (step.do === 'fillDisk') disk.fill(0, clock.now + SECOND)
    else if (step.do === 'failSync') disk.failNextSync(isSegment, () => this.#run.trace('an fsync fails'))
    else if (owner === undefined) return
    else if (step.do === 'freeze') owner.process.frozenUntil = clock.now + 3 * SECOND
    else if (step.do === 'kill') this.#kill(owner)
    else void Promise.allSettled([owner.wal!.close()]).then(() => this.#kill(owner))
  }
}

function checkAnswers(exchanges: readonly Exchange[], entries: readonly Entry<unknown>[], run: Run): void {
  const storedKeys = new Set<string>()
  for (const { key, records, answer } of exchanges) {
    const own = entries.filter(entry => entry.key === `upload::${key}`)
    const isStored = JSON.stringify(own.map(entry => entry.data)) === JSON.stringify(records)
    const alarm = (name: string) => run.alarm(name, `${key}: ${answer}`)

    if (isSuccess(answer)) {
      const [outcome, indexes] = String(answer).split(' ')
      if (!isStored || indexes !== `${own[0]!.index}-${own.at(-1)!.index}`) alarm('safety:false-success')
      if (outcome === 'stored' && storedKeys.has(key)) alarm('safety:stored-twice')
      if (outcome === 'stored') storedKeys.add(key)
    } else if (answer === 422) {
      if (isStored || own.length === 0) alarm('safety:false-mismatch')
    } else if (answer !== 400 || !records.includes(null)) alarm(`error:request:${answer}`)
  }
}
