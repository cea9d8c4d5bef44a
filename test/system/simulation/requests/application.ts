// A service on shareWal() that stores requests with atomicWritable(), takes uploads as streams, and serves tails and feeds.
// Its clients retry through kills, handovers, full disks, failed fsyncs and power loss. In the end, the log must bear out
// every answer.
import { shareWith } from '../../../../src/extensions/shared/share.js'
import { type Entry, json, type Wal } from '../../../../src/index.js'
import { deferred } from '../../../../src/util/waiters.js'
import { isSuccess, send } from '../../../helpers/atomic-writes.js'
import { Random } from '../../../helpers/random.js'
import type { Application, Run, Scenario } from '../run.js'
import { after, clock, MINUTE, SECOND, sleep } from '../time.js'
import { Disk } from '../world/disk.js'
import { Machine, Process } from '../world/processes.js'
import { Cluster, codeOf, RETRIED, RETRY_MS, type Server, TIMEOUT_MS } from './cluster.js'
import { DOOMED, LAST, PREFIX, planReader, Reader, type ReaderPlan } from './readers.js'
import { Uplink } from './uplink.js'
import { planUpload, Upload, type UploadPlan } from './uploads.js'

const FAULTS = ['powerLoss', 'powerLossAfterDuplicate', 'kill', 'restart', 'freeze', 'fillDisk', 'failSync'] as const
const FAULTS_END_AT = 5 * SECOND

interface Step {
  at: number
  /** `kill`, `restart` and `freeze` hit the owner, or with `other` another process. `trim` deletes half of the log. */
  do: (typeof FAULTS)[number] | 'trim'
  other?: true | undefined
  /** With `restart`: how long the process lives after close(), so that its readers can finish. */
  lingerMs?: number | undefined
}

interface Plan {
  processes: number
  /** The number of idempotency keys, each of which several clients use. */
  keys: number
  format?: 'ndjson' | undefined
  diskLatencyMs?: number | undefined
  steps: Step[]
  uploads?: UploadPlan[] | undefined
  readers?: ReaderPlan[] | undefined
  /** After the uploads, entries are appended and replaced. With `'kill'`, the next owner appends the new ones. */
  cut?: 'plain' | 'kill' | undefined
  /** The owner forwards the log over HTTP. */
  forwards?: true | undefined
}

/** What a client has sent, and its final answer. */
interface Exchange {
  key: string
  records: unknown[]
  answer: string | number
}

export const requests: Application<Plan> = {
  weight: 1,
  generate: random => (random.chance(0.5) ? planRequests(random) : planStreams(random)),
  run: (scenario, run) => new Service(scenario, run).run(),
  required: ['processes', 'keys', 'steps', 'at', 'do', 'way', 'count'],
}

function planRequests(random: Random): Plan {
  return {
    processes: random.pick(1, 2, 3),
    keys: random.pick(30, 80),
    format: random.maybe(0.3, 'ndjson'),
    diskLatencyMs: random.pick(1, 5, 20),
    steps: Array.from({ length: random.pick(2, 5, 10) }, () => ({
      at: random.below(FAULTS_END_AT),
      do: random.pick(...FAULTS),
    })),
  }
}

function planStreams(random: Random): Plan {
  const plan = planRequests(random)
  // Any fault excuses a failed stream, so some runs have only handovers.
  const isClean = random.chance(0.3)
  const steps = plan.steps.map(({ at, do: fault }): Step => {
    const action = random.pick(isClean ? 'restart' : fault, isClean ? 'restart' : fault, 'restart')
    if (random.chance(0.1)) return { at, do: 'trim' }
    const lingerMs = random.maybe(action === 'restart' ? 0.7 : 0, SECOND)
    return { at, do: action, other: random.maybe(0.2, true), lingerMs }
  })
  const times = steps.map(({ at }) => at)
  const trims = steps.some(step => step.do === 'trim')
  const cut = random.maybe(0.3, 'plain', 'kill')
  return {
    ...plan,
    processes: random.pick(1, 2, 3, 3),
    // The log forgets an idempotency key with its entries.
    keys: trims ? 0 : random.pick(0, 5),
    steps,
    uploads: Array.from({ length: random.pick(2, 4, 6) }, () => planUpload(random, times, plan.diskLatencyMs === 20)),
    readers: Array.from({ length: random.pick(1, 3, 5) }, () => planReader(random, times)),
    cut,
    forwards: random.maybe(trims || cut ? 0 : 0.7, true),
  }
}

class Service {
  readonly #plan: Plan
  readonly #run: Run
  readonly #random: Random
  readonly #machine: Machine
  readonly #cluster = new Cluster()
  /** By index: the entries that `trim` may have deleted. */
  readonly #trimmed = new Map<number, Entry<unknown>>()
  readonly #exchanges: Exchange[] = []
  readonly #uplink: Uplink | undefined
  #losesPowerAfterDuplicate = false

  constructor(scenario: Plan & Scenario, run: Run) {
    this.#plan = scenario
    this.#run = run
    this.#random = new Random(scenario.seed)
    this.#machine = new Machine(new Disk(scenario.seed, scenario.diskLatencyMs ?? 0))
    this.#uplink = scenario.forwards && new Uplink(this.#random)
  }

  async run(): Promise<void> {
    const { processes, keys, steps } = this.#plan
    for (let i = 0; i < processes; i++) this.#start()
    for (const step of steps) after(step.at, () => this.#perform(step))

    const [cluster, random, run] = [this.#cluster, this.#random, this.#run]
    const uploads = (this.#plan.uploads ?? []).map((plan, i) => new Upload(`u${i}`, plan, cluster, run))
    const readers = (this.#plan.readers ?? []).map((plan, i) => new Reader(`r${i}`, plan, cluster, run))
    const reading = Promise.all([...readers.map(reader => reader.read(random)), this.#uplink?.done.promise])
    const clients = Array.from({ length: keys }, (_, i) => this.#useKey(`k${i}`))
    const writing = Promise.all([...clients, ...uploads.map(upload => upload.send(random)), sleep(FAULTS_END_AT)])
    if (!(await this.#inTime(writing, 'liveness:request-never-answered'))) return
    if (readers.length > 0 || this.#uplink) {
      await this.#endReads(readers)
      await this.#inTime(reading, 'liveness:reader-stalls')
    }

    this.#losePower()
    while (cluster.owner === undefined) await sleep(100)
    const rest = await cluster.owner.wal!.replay().toArray()
    const log = [...[...this.#trimmed.values()].filter(({ index }) => index < (rest[0]?.index ?? Infinity)), ...rest]
    checkAnswers(this.#exchanges, log, run)
    for (const client of [...uploads, ...readers]) client.check(log)
    this.#uplink?.check(log, run)
  }

  async #inTime(work: Promise<unknown>, alarm: string): Promise<boolean> {
    const isDone = await Promise.race([work.then(() => true), sleep(2 * MINUTE).then(() => false)])
    if (!isDone) this.#run.alarm(alarm)
    return isDone
  }

  async #endReads(readers: readonly Reader[]): Promise<void> {
    const { cut } = this.#plan
    const append = (records: string[]) => this.#inOwner(owned => owned.appendBatch(records, { key: `${PREFIX}-end` }))
    for (const reader of readers) reader.ending = cut ? 'cut' : 'plain'
    if (cut) {
      const { lastIndex } = await append(['kept'])
      await append([DOOMED, DOOMED])
      await sleep(this.#random.pick(0, 10, 500))
      await this.#inOwner(owned => owned.truncateAfter(lastIndex))
      if (cut === 'kill') this.#perform({ at: clock.now, do: 'kill' })
    }
    await append(['new', 'new', LAST])
  }

  /** Repeats the work until an owner completes it. */
  async #inOwner<T>(work: (owned: Wal<unknown>) => Promise<T>): Promise<T> {
    for (; ; await sleep(RETRY_MS)) {
      const { owned, exit } = this.#cluster.owner ?? {}
      if (owned === undefined) continue
      const result = await Promise.race([exit!.promise, work(owned).catch(codeOf)])
      if (typeof result !== 'string') return result as T
      if (!RETRIED.includes(result)) this.#run.alarm(`error:owner:${result}`)
    }
  }

  async #trim(owned: Wal<unknown>): Promise<void> {
    const entries = await owned.replay().toArray()
    for (const entry of entries) this.#trimmed.set(entry.index, entry)
    const index = entries[entries.length >> 1]?.index ?? 1
    this.#cluster.trimmedBefore = Math.max(this.#cluster.trimmedBefore, index)
    await owned.truncateBefore(index, { keepHeld: false })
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
    for (await sleep(this.#random.pick(0, 2, 500)); ; await sleep(RETRY_MS)) {
      const server: Server | undefined = this.#random.pick(...this.#cluster.servers)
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

  #start(): void {
    const server: Server = { process: new Process(this.#machine), exit: deferred() }
    this.#cluster.servers.add(server)
    const options = {
      encoding: json(),
      format: this.#plan.format,
      timeoutMs: TIMEOUT_MS,
      reserveBytes: 32 << 10,
      segmentMaxBytes: 64 << 10,
      logger: { debug() {}, info() {}, warn() {}, error() {} },
      // The log can fail before onOwner is called. Its process keeps answering until a health check ends it.
      serve: (owned: Wal<unknown>) => {
        server.owned = owned.once('fail', () => after(400, () => this.#kill(server)))
        owned.on('pause', ({ attempt }) => this.#run.trace('the log is paused, attempt', attempt))
        owned.on('resume', () => this.#run.trace('the log resumes'))
        return {}
      },
      onOwner: (owned: Wal<unknown>, signal: AbortSignal) => this.#uplink?.run(owned, signal),
    }
    shareWith('/service', options as never, server.process).then(
      wal => (server.wal = wal as never),
      () => this.#kill(server),
    )
  }

  /** A process manager starts another one. */
  #kill(server: Server): void {
    if (!this.#cluster.servers.delete(server)) return
    server.process.kill()
    server.exit.resolve('ECONNRESET')
    after(150, () => this.#start())
  }

  #losePower(): void {
    this.#run.trace('power loss')
    this.#losesPowerAfterDuplicate = false
    this.#cluster.trouble(0)
    for (const server of this.#cluster.servers) this.#kill(server)
    this.#machine.disk.crash('crash', this.#random.below(5))
  }

  #perform(step: Step): void {
    this.#run.trace('step', step)
    const { disk } = this.#machine
    const cluster = this.#cluster
    const server = step.other ? [...cluster.servers].find(({ wal }) => wal?.isOwner === false) : cluster.owner
    const isSegment = (path: string) => /\.(wal|ndjson)$/.test(path)

    const onFailedSync = () => {
      this.#run.trace('an fsync fails')
      cluster.trouble(400)
    }
    const durationMs = { kill: 0, fillDisk: SECOND, freeze: 3 * SECOND }[step.do as string]
    if (durationMs !== undefined) cluster.trouble(durationMs)
    if (step.do === 'fillDisk') cluster.diskIsFull(durationMs!)

    if (step.do === 'powerLoss') this.#losePower()
    else if (step.do === 'powerLossAfterDuplicate') this.#losesPowerAfterDuplicate = true
    else if (step.do === 'fillDisk') disk.fill(0, clock.now + durationMs!)
    else if (step.do === 'failSync') disk.failNextSync(isSegment, onFailedSync)
    else if (step.do === 'trim') void this.#inOwner(owned => this.#trim(owned))
    else if (server === undefined) return
    else if (step.do === 'freeze') server.process.frozenUntil = clock.now + durationMs!
    else if (step.do === 'kill') this.#kill(server)
    else void this.#restart(server, step)
  }

  async #restart(server: Server, { lingerMs }: Step): Promise<void> {
    server.acknowledgedAtClose ??= this.#cluster.acknowledgedIndex
    await Promise.allSettled([server.wal!.close()])
    if (lingerMs !== undefined) await sleep(lingerMs)
    this.#kill(server)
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
