import { Random } from '../random.js'
import type { Application, Run, Scenario } from '../run.js'
import { clock, MINUTE, never, SECOND, since, sleep } from '../time.js'
import { Disk } from '../world/disk.js'
import { type Request, serveHttp } from '../world/network.js'
import { type Reply, Sink, type SinkFault } from '../world/sink.js'
import { DIRECTORY, Directory } from './directory.js'
import { Line } from './line.js'
import { DAY, Oracles } from './oracles.js'
import { generatePlan, type Plan, type Step } from './plan.js'
import { Process } from './process.js'

const MAX_RECOVERY_MS = 60 * MINUTE
const JOBS = 6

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
  readonly #plan: Plan & Scenario
  readonly #run: Run
  readonly #random: Random
  readonly #disk: Disk
  readonly #directory: Directory
  readonly #oracles: Oracles
  readonly #lines: Line[] = []
  readonly #processes: Process[] = []
  /** By their number in the plan. */
  readonly #running = new Map<number, Process>()
  readonly #work = { peak: 0, requests: 0, failedMs: 0 }
  #sink: Sink

  constructor(plan: Plan & Scenario, run: Run) {
    this.#plan = plan
    this.#run = run
    this.#random = new Random(plan.seed)
    this.#disk = new Disk(plan.seed, plan.diskLatencyMs ?? 0)
    this.#directory = new Directory(this.#disk, this.#lines, plan.options?.maxBytes)
    this.#oracles = new Oracles({
      run,
      plan,
      lines: this.#lines,
      processes: this.#processes,
      directory: this.#directory,
    })
    this.#sink = this.#createSink(plan.traits)
    serveHttp(request => this.#answer(request))
  }

  async play(): Promise<void> {
    for (const step of this.#plan.steps) {
      this.#run.trace(step)
      await this.#take(step)
      this.#oracles.checkProgress()
      this.#directory.checkSize(this.#run, this.#directory.buffers().length > 1 ? this.#processes.length : 0)
    }
    for (const process of [...this.#running.keys()]) await this.#exit(process)
    await sleep(Math.max(0, this.#oracles.healsAt - clock.now))

    await this.#outlastRefusals()
    if (this.#plan.jobPauseMs !== undefined) await this.#runJobs(this.#plan.jobPauseMs)

    this.#sink = this.#createSink()
    await this.#recover()
    await this.#exit(0)
    await this.#directory.findUnusable()
    this.#oracles.checkDelivery()
    this.#oracles.checkWork(this.#work)
    this.#directory.checkEmptied(this.#run)
  }

  /** Starts one process, and gives it the time to send what all the others have left. */
  async #recover(): Promise<Process> {
    await this.#log(0, 1)
    const process = this.#running.get(0)!
    while (since(this.#oracles.progressAt, process.startedAt) < MINUTE + 2 * this.#oracles.passMs) {
      if (since(process.startedAt) > MAX_RECOVERY_MS + 2 * this.#oracles.passMs) {
        this.#run.alarm('liveness:backlog-never-ends')
        break
      }
      await sleep(10 * SECOND)
      this.#oracles.checkProgress()
    }
    return process
  }

  /** The sink keeps its traits for a while, and is then mended. One process must deliver the refused lines by itself. */
  async #outlastRefusals(): Promise<void> {
    const process = await this.#recover()
    await sleep(this.#plan.refusesForMs ?? 0)
    this.#oracles.checkPasses(process)

    this.#sink = this.#createSink()
    const deadline = clock.now + Math.min(since(process.startedAt), DAY) + MINUTE + 2 * this.#oracles.passMs
    while (this.#oracles.owed().length > 0 && clock.now < deadline) await sleep(10 * SECOND)
    const isIntact = this.#directory.damagedAt === Infinity
    if (this.#oracles.owed().length > 0 && isIntact) this.#run.alarm('liveness:refused-lines-stranded')

    // The pauses start at a second again once no refused line is left.
    if (isIntact && this.#lines.every(line => line.acceptances > 0 || line.refusals.length === 0)) {
      await sleep(MINUTE)
      this.#sink.add({ kind: 'refuse' }, clock.now + 2 * SECOND)
      await this.#log(0, 1)
      await sleep(25 * SECOND)
      if (!this.#lines.at(-1)!.hasArrived) this.#run.alarm('liveness:pauses-stay-long')
    }
    await this.#exit(0)
  }

  /** Two jobs overlap, and each ends with a line that the sink refuses, if there are such. The later ones log good lines. */
  async #runJobs(pauseMs: number): Promise<void> {
    this.#sink = this.#createSink(this.#plan.traits)
    const isBad = (id: number) => this.#sink.blocks({ id, key: undefined, createdAt: clock.now })
    const every = this.#plan.traits?.find(trait => trait.kind === 'poison')?.every ?? 1
    for (const process of [0, 1]) {
      const untilBad = Array.from({ length: every }, (_, i) => isBad(this.#lines.length + i)).indexOf(true)
      await this.#log(process, Math.max(1, untilBad + 1))
    }
    for (const process of [0, 1]) await this.#exit(process)

    let exitMs = 0
    for (let job = 0; job < JOBS; job++) {
      await sleep(pauseMs)
      await this.#log(0, isBad(this.#lines.length) ? 2 : 1)
      await this.#exit(0)
      exitMs = since(this.#processes.at(-1)!.endingAt)
    }
    this.#oracles.checkJob(this.#lines.at(-1)!, exitMs)
  }

  async #take(step: Step): Promise<void> {
    if (step.kind === 'outage' || step.kind === 'fill') {
      this.#oracles.healsAt = Math.max(this.#oracles.healsAt, clock.now + step.ms)
      this.#work.failedMs += step.ms
    }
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
        this.#oracles.onFill()
        return this.#disk.fill(step.freeBytes, clock.now + step.ms)
      case 'stallRefused':
        return this.#disk.stall(`${DIRECTORY}/refused/`, clock.now + step.ms, 'sync')
      case 'damage':
        return this.#directory.damage(step.what, this.#random)
      case 'failSync':
        return this.#disk.failNextSync(
          path => path.endsWith('.wal') && !path.includes('/refused/'),
          () => this.#oracles.onFailedSync(),
        )
      default:
        for (const process of this.#processes) process.kill()
        this.#running.clear()
        this.#oracles.onKill()
        this.#disk.crash(step.kind, this.#random.pick(0, this.#random.below(1000)))
        this.#directory.watch()
    }
  }

  // ---- processes

  #start(number: number): Process {
    const options = { ...this.#plan.options, directory: DIRECTORY, url: `http://sink/${this.#processes.length}` }
    const process = new Process(options, this.#disk.fileSystem, this.#run)
    this.#processes.push(process)
    this.#running.set(number, process)
    this.#work.peak = Math.max(this.#work.peak, this.#running.size)
    return process
  }

  /** The first two writes end inside the first line, the second perhaps inside one of its characters. */
  async #log(number: number, count: number, padding = 0): Promise<void> {
    const writer = this.#running.get(number) ?? this.#start(number)
    const lines = Array.from({ length: count }, (_, i) => new Line(this.#lines.length + i, writer, padding))
    this.#lines.push(...lines)
    const bytes = Buffer.from(lines.map(({ text }) => `${text}\n`).join(''))
    const cut = bytes.indexOf('é') + this.#random.below(3)

    await writer.write(bytes.subarray(0, 2))
    await writer.write(bytes.subarray(2, cut))
    const startedAt = clock.now
    await writer.write(bytes.subarray(cut))
    this.#oracles.afterWrite(lines, since(startedAt))
  }

  async #exit(number: number): Promise<void> {
    const process = this.#running.get(number)
    if (process === undefined) return

    await process.exit()
    this.#running.delete(number)
    this.#oracles.afterExit(process)
  }

  // ---- the sink

  #createSink(traits: readonly SinkFault[] = []): Sink {
    const sink = new Sink(this.#plan.sinkLatencyMs ?? 1, this.#plan.seed)
    for (const trait of traits) sink.add(trait, Infinity)
    return sink
  }

  async #answer({ options, body, signal }: Request): Promise<Reply> {
    const sender = this.#processes[Number(options.path!.slice(1))]!
    if (sender.hasEnded) return never()
    const texts = String(body).slice(0, -1).split('\n')
    const lines = texts.map(text => this.#lines[Number.parseInt(text.slice('{"id":'.length), 10)]!)
    if (lines.some((line, i) => line?.text !== texts[i])) {
      this.#run.alarm('safety:line-changed')
      return { status: 200 }
    }
    this.#work.requests++
    this.#oracles.onRequest(lines)

    const reply = await this.#sink.request(lines, signal)
    this.#run.trace(`${options.path} sends ${lines.length} lines from ${lines[0]!.id}:`, reply.status)
    this.#oracles.onReply(sender, lines, reply)
    if (sender.hasEnded) return never()
    return reply.status === 400 ? { status: this.#plan.refusesWith ?? 400 } : reply
  }
}
