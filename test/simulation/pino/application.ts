import { Random } from '../random.js'
import type { Application, Run, Scenario } from '../run.js'
import { clock, MINUTE, never, SECOND, sleep } from '../time.js'
import { Disk } from '../world/disk.js'
import { type Request, serveHttp } from '../world/network.js'
import { type Reply, Sink } from '../world/sink.js'
import { checkDelivery, checkExit, checkJobs, checkWork, type Job } from './oracles.js'
import { generatePlan, type Plan, type Step } from './plan.js'
import { type Line, Process } from './process.js'

const DIRECTORY = '/logs'
/** The last process logs until no other line has been sent for this long. */
const QUIET_MS = 90 * SECOND
const MAX_RECOVERY_MS = 30 * MINUTE
const JOBS = 10
const UNUSED = { isFlushed: false, arrivals: 1 }

/** The pino transport, without pino and its worker thread. */
export const pino: Application<Plan> = {
  weight: 1,
  generate: generatePlan,
  run: (scenario, run) => new World(scenario, run).play(),
  required: [
    ...['steps', 'kind', 'process', 'lines', 'ms', 'fault', 'freeBytes', 'what'],
    ...['every', 'olderThanMs', 'maxEntries', 'status', 'probability', 'intervalMs'],
  ],
}

class World {
  readonly #plan: Plan
  readonly #run: Run
  readonly #random: Random
  readonly #disk: Disk
  readonly #sink: Sink
  readonly #lines: Line[] = []
  readonly #processes: Process[] = []
  /** By their number in the plan. */
  readonly #running = new Map<number, Process>()
  #peak = 0
  #requests = 0
  #newestAccepted = -1
  #healsAt = 0
  /** When a process other than the last has had a line sent. */
  #backlogSentAt = 0

  constructor(scenario: Plan & Scenario, run: Run) {
    this.#plan = scenario
    this.#run = run
    this.#random = new Random(scenario.seed)
    this.#disk = new Disk(scenario.seed, scenario.diskLatencyMs ?? 0)
    this.#sink = new Sink(scenario.sinkLatencyMs ?? 1, scenario.seed)
    for (const trait of scenario.traits ?? []) this.#sink.add(trait, Infinity)
    serveHttp(request => this.#answer(request))
  }

  async play(): Promise<void> {
    for (const step of this.#plan.steps) {
      this.#run.trace(step)
      await this.#take(step)
    }

    for (const process of [...this.#running.keys()]) await this.#exit(process)
    await sleep(Math.max(0, this.#healsAt - clock.now))
    if (!(await this.#recover())) return
    if (this.#plan.jobPauseMs !== undefined) {
      await this.#runJobs(this.#plan.jobPauseMs)
      if (!(await this.#recover())) return
    }

    const history = {
      plan: this.#plan,
      lines: this.#lines,
      processes: this.#processes,
      peak: this.#peak,
      buffers: this.#buffers().length,
      requests: this.#requests,
      seconds: clock.now / SECOND,
    }
    checkDelivery(this.#run, history)
    checkWork(this.#run, history)
  }

  /** One process must deliver what all the others have left. Resolves to false if it does not come to an end. */
  async #recover(): Promise<boolean> {
    const healedAt = (this.#backlogSentAt = clock.now)
    while (clock.now - this.#backlogSentAt < QUIET_MS || this.#lines.slice(-1).some(line => this.#sink.blocks(line))) {
      if (clock.now - healedAt > MAX_RECOVERY_MS) {
        this.#run.alarm('liveness:backlog-never-ends')
        return false
      }
      await this.#log(0, 1)
      await sleep(6 * SECOND)
    }
    await sleep(MINUTE / 2)
    await this.#exit(0)

    if (this.#lines.at(-1)!.arrivals === 0) this.#run.alarm('liveness:new-lines-wait')
    return true
  }

  /** Two jobs overlap, and each ends with a line that the sink refuses, if there are such. The later ones log good lines. */
  async #runJobs(pauseMs: number): Promise<void> {
    const isBad = (id: number) => this.#sink.blocks({ id, key: undefined, createdAt: clock.now })
    const every = this.#plan.traits?.find(trait => trait.kind === 'poison')?.every ?? 1
    for (const process of [0, 1]) {
      const untilBad = Array.from({ length: every }, (_, i) => isBad(this.#lines.length + i)).indexOf(true)
      await this.#log(process, Math.max(1, untilBad + 1))
    }
    for (const process of [0, 1]) await this.#exit(process)

    const jobs: Job[] = []
    while (jobs.length < JOBS) {
      await sleep(pauseMs)
      // The id of a bad line is used up by one that is never logged.
      if (isBad(this.#lines.length)) this.#lines.push({ ...this.#lines.at(-1)!, id: this.#lines.length, ...UNUSED })
      await this.#log(0, 1)
      const startedAt = clock.now
      await this.#exit(0)
      jobs.push({ line: this.#lines.at(-1)!, exitMs: clock.now - startedAt })
    }
    checkJobs(this.#run, this.#plan, jobs)
  }

  async #take(step: Step): Promise<void> {
    if (step.kind === 'outage' || step.kind === 'fill') this.#healsAt = Math.max(this.#healsAt, clock.now + step.ms)
    switch (step.kind) {
      case 'log':
        return this.#log(step.process, step.lines, step.padding)
      case 'exit':
        return this.#exit(step.process)
      case 'wait':
        return sleep(step.ms)
      case 'outage':
        return this.#sink.add(step.fault, clock.now + step.ms)
      case 'fill':
        return this.#disk.fill(step.freeBytes, clock.now + step.ms)
      case 'damage':
        return this.#damage(step.what)
      default:
        for (const process of this.#processes) process.kill()
        this.#running.clear()
        this.#disk.crash(step.kind, this.#random.below(1000))
    }
  }

  // ---- processes

  #start(number: number): Process {
    const options = { ...this.#plan.options, directory: DIRECTORY, url: `http://sink/${this.#processes.length}` }
    const process = new Process(options, this.#disk.fileSystem, this.#run)
    this.#processes.push(process)
    this.#running.set(number, process)
    this.#peak = Math.max(this.#peak, this.#running.size)
    return process
  }

  async #log(number: number, count: number, padding = 0): Promise<void> {
    const writer = this.#running.get(number) ?? this.#start(number)
    const fields = { writer, key: undefined, createdAt: clock.now, isFlushed: false, arrivals: 0, hasEvidence: false }
    const lines = Array.from({ length: count }, (_, i) => ({ id: this.#lines.length + i, ...fields }))
    this.#lines.push(...lines)
    await writer.log(lines, padding)
  }

  async #exit(number: number): Promise<void> {
    const process = this.#running.get(number)
    if (process === undefined) return

    const startedAt = clock.now
    await process.exit()
    this.#running.delete(number)
    checkExit(this.#run, this.#plan, this.#lines, process, clock.now - startedAt)
  }

  // ---- the sink and the disk

  async #answer({ options, body, signal }: Request): Promise<Reply> {
    const sender = this.#processes[Number(options.path!.slice(1))]!
    if (sender.hasEnded) return never()
    const ids = Array.from(String(body).matchAll(/"id":(\d+)/g), ([, id]) => Number(id))
    const lines = ids.map(id => this.#lines[id]!)
    const newestAccepted = this.#newestAccepted
    this.#requests++

    const reply = await this.#sink.request(lines, signal)
    this.#run.trace(`${options.path} sends ${ids.length} lines from ${ids[0]}:`, reply.status)
    if (lines[0]!.createdAt < this.#healsAt || lines[0]!.writer.hasEnded) this.#backlogSentAt = clock.now
    if (reply.status === 200) {
      for (const line of lines) line.arrivals++
      this.#newestAccepted = Math.max(this.#newestAccepted, ids.at(-1)!)
    }
    if (reply.status === 400 && ids.length === 1 && newestAccepted > ids[0]!) lines[0]!.hasEvidence = true

    if (sender.hasEnded) return never()
    return reply.status === 400 && this.#plan.forbids ? { status: 403 } : reply
  }

  #buffers(): string[] {
    const { fileSystem } = this.#disk
    if (!fileSystem.listSync('/').includes(DIRECTORY.slice(1))) return []
    const others = fileSystem.listSync(DIRECTORY).filter(name => name.startsWith('buffer-'))
    return [DIRECTORY, ...others.map(name => `${DIRECTORY}/${name}`)]
  }

  #damage(what: 'bit' | 'sector' | 'checkpoint'): void {
    const { fileSystem } = this.#disk
    const buffer = this.#random.pick(...this.#buffers())
    if (buffer === undefined) return
    const names = fileSystem.listSync(buffer)

    if (what === 'checkpoint') {
      if (names.includes('consumers')) fileSystem.place(`${buffer}/consumers/http`, Buffer.alloc(8192, 0xff))
      return
    }
    const segment = this.#random.pick(...names.filter(name => name.endsWith('.wal')))
    if (segment === undefined) return
    const place = {
      path: `${buffer}/${segment}`,
      bytesBeforeEnd: 1 + this.#random.below(this.#random.pick(500, 100_000)),
    }
    if (what === 'bit') this.#disk.flipBit(place)
    else this.#disk.breakSector(place, Infinity)
  }
}
