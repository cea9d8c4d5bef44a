import { EventEmitter } from 'node:events'
import { Agent } from 'node:http'
import { forwardToHttp } from '../../../src/http/index.js'
import type { Entry, HandlerContext, RunOptions, WalConsumer, WalError } from '../../../src/index.js'
import { allows } from '../exceptions.js'
import { clock, never, SECOND, since, sleep } from '../time.js'
import type { Request } from '../world/network.js'
import { type Reply, Sink } from '../world/sink.js'
import { Ledger, type Message, type Outcome, type Payload } from './model.js'
import type { Sample } from './sample.js'
import { type ConsumerPlan, isHeld } from './scenario.js'
import type { Service } from './service.js'

export const FOLLOWER_POLL_MS = 3 * SECOND
const DRAIN_TIMEOUT_MS = 30 * SECOND
const AGENT = new Agent()
const RERUN_DELAY_MS = 15 * SECOND

/** A call of the handler, or one of the requests that a stepwise handler makes for it. */
export interface Call {
  readonly messages: readonly Message[]
  readonly startedAt: number
  readonly epoch: number
  readonly life: number
  readonly signal: AbortSignal
}

interface ConsumerEvents {
  /** A run starts, or `seek()` restarts it. */
  run: []
  call: [call: Call, entries: readonly Entry<Payload>[]]
  request: [call: Call]
  reply: [call: Call, reply: Reply]
  giveUp: [message: Message, error: WalError]
  lost: [firstIndex: number, lastIndex: number]
  /** The run has rejected. */
  failure: [error: WalError]
  drainTimeout: [startedAt: number]
  /** `waitForProcessed()` has resolved. */
  processed: [index: number]
  sample: [sample: Sample]
}

export const isExpiry = (error: WalError) => error.message.includes('maxAgeMs')

export class SinkError extends Error {
  readonly reply: Reply

  constructor(reply: Reply) {
    super(`The sink answered ${reply.status}`)
    this.reply = reply
  }
}

/** One consumer of the service: its handler, its sink, and the supervisor that runs it again after a failure. */
export class Consumer extends EventEmitter<ConsumerEvents> {
  readonly name: string
  readonly plan: ConsumerPlan
  readonly sink: Sink
  readonly ledger: Ledger
  readonly isHeld: boolean
  readonly isConcurrent: boolean
  readonly inFlight = new Set<Call>()
  /** Undefined while the application does not want it to run. */
  handle: WalConsumer<Payload> | undefined
  pausedUntil = -Infinity

  runStartedAt = 0
  /** When an entry was last delivered, given up or reported as lost. */
  progressAt = 0
  deliveredAt = -Infinity
  /** When a call or a run last failed, or the consumer was started or stopped. */
  troubleAt = 0
  /** When a sample last found a fault of its sink or of the disk. */
  faultAt = 0
  /** When each entry was given up since the last successful call of this run. */
  rejectionsInRow: number[] = []
  /** The first entries of the calls that have failed since then. One that is removed counts without being given up. */
  readonly refusedInRow = new Set<Message | undefined>()
  /** When `onLost` last failed, by the first index of its range, until it succeeds. */
  readonly reportFailedAt = new Map<number, number>()
  /** How many entries it has delivered, given up or reported as lost. */
  settled = 0
  /** The runs that have not settled, including those of closed handles. */
  readonly runs = new Set<{ life: number }>()

  readonly #service: Service
  /** The calls of `forwardToHttp()` whose requests are on their way, by request body. */
  readonly #posted = new Map<string, Call>()
  /** What occupies a slot without a request: a handler's checkpoint, or a call of `onLost`. */
  readonly #otherWork = new Set<Promise<unknown>>()
  /** The ledger's epoch at the last call of each message. */
  readonly #calledIn = new Map<Message, number>()
  /** The handle that was last closed without a drain(). */
  #abandoned: WalConsumer<Payload> | undefined
  #posts = 0
  #hasRun = false

  constructor(service: Service, plan: ConsumerPlan, seed: number) {
    super()
    this.setMaxListeners(0)
    this.#service = service
    this.name = plan.name
    this.plan = plan
    this.sink = new Sink(plan.sinkLatencyMs, seed)
    this.isHeld = isHeld(service.plan, plan)
    this.isConcurrent = plan.options.concurrency !== undefined
    this.ledger = new Ledger(message => passesFilter(plan, message), this.isConcurrent)
    service.model.ledgers.push(this.ledger)
  }

  get log() {
    return this.plan.isOnFollower ? this.#service.follower! : this.#service.wal
  }

  get busySlots(): number {
    return this.inFlight.size + this.#otherWork.size
  }

  get usesHttp(): boolean {
    return this.plan.policy === 'http' || this.plan.policy === 'webhooks'
  }

  /** Whether its policy tells throttling, rejections and outages apart. */
  get readsStatus(): boolean {
    return this.usesHttp || this.plan.policy === 'by-status'
  }

  get maxDelayMs(): number {
    return this.plan.retry?.maxDelayMs ?? Math.max(10 * SECOND, this.plan.retry?.minDelayMs ?? 0)
  }

  /** The longest time that it may wait between two calls for an entry. */
  get longestPauseMs(): number {
    return this.maxDelayMs + (this.plan.options.lingerMs ?? 0)
  }

  get timeoutMs(): number | undefined {
    return this.plan.options.handlerTimeoutMs ?? (this.usesHttp ? 30 * SECOND : undefined)
  }

  alarm(name: string, detail = ''): void {
    this.#service.run.alarm(`${name}:${this.isConcurrent ? 'concurrent' : 'sequential'}`, `${this.name} ${detail}`)
  }

  // ---- starting and stopping

  start(): void {
    this.troubleAt = clock.now
    if (this.handle !== undefined || clock.now < this.pausedUntil) return

    const { name, plan } = this
    const handle = this.log.consumer(name, {
      directory: plan.isOnFollower ? '/follower-state' : undefined,
      checkpointIntervalMs: plan.checkpointIntervalMs,
      keyPrefix: plan.filter === 'prefix' ? 'k1' : undefined,
      filter: plan.filter === 'data' ? ({ data }) => passesFilter(plan, data) : undefined,
      filterMetadata: plan.filter === 'metadata' ? ({ key }) => passesFilter(plan, { key }) : undefined,
    })
    const { life } = this.#service
    for (const outcome of ['skip', 'deadLetter'] as const)
      handle.on(outcome, ({ index, error }) => life === this.#service.life && this.#gaveUp(index, outcome, error))

    this.handle = handle
    this.inFlight.clear()
    this.#otherWork.clear()
    this.#supervise(handle).catch(this.#service.run.uncaught)
  }

  /** A graceful shutdown: drains with a deadline, then closes. */
  async stop(): Promise<void> {
    const { handle } = this
    if (handle === undefined) return
    this.handle = undefined

    const startedAt = clock.now
    const drained = handle.drain().then(
      () => 'drained',
      () => 'failed',
    )
    const outcome = await Promise.race([drained, sleep(DRAIN_TIMEOUT_MS)])
    if (outcome === undefined) this.emit('drainTimeout', startedAt)
    if (outcome !== 'drained') this.ledger.allowRepeats(outcome === 'failed' ? 'failedCheckpoint' : 'abortedCall')
    await handle.close().catch(() => this.ledger.allowRepeats('failedCheckpoint'))
    this.troubleAt = clock.now
  }

  /** The log is about to close, or the process to end, while the run is active. */
  abandon(): void {
    if (this.handle !== undefined && this.#service.wasDiskFull()) this.ledger.allowRepeats('failedCheckpoint')
    this.#abandoned = this.handle
    this.handle = undefined
  }

  seek(index: number): void {
    this.#trace('seeks', index)
    const { model } = this.#service
    this.ledger.waive('seek', model.between(0, index - 1))
    // The log can have committed an entry whose append has not resolved yet.
    for (let skipped = this.log.firstIndex; skipped < index; skipped++)
      if (!model.byIndex.has(skipped)) model.withMessageAt(skipped, message => this.ledger.waive('seek', [message]))
    this.ledger.allowRepeats('seek')
    this.#service.fullReads++
    this.#beginRun()
    this.handle!.seek(index)
  }

  async #supervise(handle: WalConsumer<Payload>): Promise<void> {
    // Without a checkpoint, a consumer starts at whatever is left, and has lost nothing.
    if (!this.#hasRun) {
      this.#hasRun = true
      handle.seek(1)
      await handle.checkpoint()
    }

    while (this.handle === handle) {
      this.#resetRejections()
      if (this.isConcurrent) this.#allowForLostHint()
      this.#beginRun()
      const run = { life: this.#service.life }
      this.runs.add(run)
      try {
        return await this.#run(handle).finally(() => this.runs.delete(run))
      } catch (error) {
        if (this.handle !== handle) return this.#failedWhileStopping(error as WalError)
        this.#recover(handle, error as WalError)
        await sleep(RERUN_DELAY_MS)
      }
    }
  }

  #allowForLostHint(): void {
    const { ledger } = this
    const { damagedUntil, cutAt, model } = this.#service
    if (damagedUntil > clock.now) ledger.allowRepeats('corruptHintRange')

    const mayLackTails = cutAt >= this.runStartedAt || ledger.heads().length > 600
    const hasDeletedHeads = this.handle!.checkpointIndex + 1 < this.log.firstIndex
    if (mayLackTails && (hasDeletedHeads || model.messages.some(({ erasedAt }) => erasedAt !== undefined)))
      ledger.allowRepeats('hintWithoutTail')
  }

  #resetRejections(): void {
    this.rejectionsInRow = []
    this.refusedInRow.clear()
  }

  #beginRun(): void {
    this.runStartedAt = clock.now
    this.emit('run')
  }

  #failedWhileStopping({ code }: WalError): void {
    if (code === 'WAL_NO_SPACE') this.ledger.allowRepeats('failedCheckpoint')
  }

  /** Follows the advice of the consumers guide under "Missing entries". */
  #recover(handle: WalConsumer<Payload>, error: WalError): void {
    this.#trace('stopped:', error.code, error.message)
    this.troubleAt = clock.now
    this.emit('failure', error)
    if (error.code === 'WAL_NO_SPACE') this.ledger.allowRepeats('failedCheckpoint')
    if (error.code !== 'WAL_TRUNCATED') return

    const { firstIndex, lastIndex } = this.log
    if (error.lost === 'before') {
      this.ledger.allowRepeats('seek')
      this.#lost(handle.checkpointIndex + 1, firstIndex - 1)
      this.seek(firstIndex)
    } else if (handle.checkpointIndex >= error.firstIndex!) {
      this.seek(Math.max(firstIndex, Math.min(error.firstIndex!, lastIndex + 1)))
    }
  }

  // ---- the run

  #run(handle: WalConsumer<Payload>): Promise<void> {
    const { life } = this.#service
    const options = { ...this.plan.options, ...this.#policy(), onLost: this.#onLost(life) }
    if (!this.usesHttp) {
      return handle.run((entries, context) => this.#handle(handle, this.#call(entries, context, life)), options)
    }

    const url = `http://sink/${this.name}`
    const body = (entries: readonly Entry<Payload>[], context: HandlerContext) => {
      const id = String(this.#posts++)
      this.#posted.set(id, this.#call(entries, context, life))
      return id
    }
    const agent = this.plan.agent && { fixed: AGENT, function: () => AGENT }[this.plan.agent]
    return forwardToHttp(handle, { ...options, body, agent, url: this.plan.policy === 'http' ? url : () => url })
  }

  /** Answers a request of `forwardToHttp()`. */
  serve({ body, options }: Request): Promise<Reply> {
    if (options.agent !== (this.plan.agent && AGENT)) this.alarm('safety:wrong-agent')
    const call = this.#posted.get(body.toString())!
    this.#posted.delete(body.toString())
    return this.#send(call)
  }

  #policy(): RunOptions<Payload> {
    const { retry = {} } = this.plan
    const deadLetter = this.plan.deadLetter ? this.#service.deadLetters : async () => {}
    switch (this.plan.policy) {
      case 'retry':
        return { retry }
      case 'three-attempts':
        return { retry: { ...retry, attempts: 3 }, deadLetter }
      case 'dead-letter':
        return { retry, deadLetter, onError: 'dead-letter' }
      case 'skip':
      case 'stop':
        return { retry, onError: this.plan.policy }
      case 'by-status':
        return { retry, deadLetter, onError: decideByStatus }
      default:
        return { retry, deadLetter }
    }
  }

  #onLost(life: number): RunOptions<Payload>['onLost'] {
    if (this.plan.onLost === undefined) return undefined
    return async ({ firstIndex, lastIndex }) => {
      const { handle } = this
      if (this.plan.onLost === 'sink') {
        await this.#occupySlot(sleep(this.plan.sinkLatencyMs))
        if (this.sink.blocks({ id: 0, key: undefined, createdAt: clock.now })) {
          this.troubleAt = clock.now
          this.reportFailedAt.set(firstIndex, clock.now)
          throw new SinkError({ status: 503 })
        }
      }
      this.reportFailedAt.delete(firstIndex)
      if (life === this.#service.life) this.#lost(firstIndex, lastIndex)
      if (handle !== undefined && handle === this.#abandoned) this.ledger.allowRepeats('abortedCall')
    }
  }

  #call(entries: readonly Entry<Payload>[], { signal }: HandlerContext, life: number): Call {
    const { model } = this.#service
    const isAlive = life === this.#service.life
    const messages = isAlive ? entries.map(({ data, index }) => model.confirm(model.messages[data.id]!, index)) : []
    const call = { messages, startedAt: clock.now, epoch: this.ledger.epoch, life, signal }
    for (const message of messages) this.#calledIn.set(message, call.epoch)
    if (isAlive) this.emit('call', call, entries)
    return call
  }

  async #handle(handle: WalConsumer<Payload>, call: Call): Promise<void> {
    const { isStepwise, appends } = this.plan
    if (appends) await this.#appendFollowUps(call)

    for (const messages of isStepwise ? call.messages.map(message => [message]) : [call.messages]) {
      if (call.signal.aborted) return
      const reply = await this.#send({ ...call, messages })
      if (reply.status !== 200) throw new SinkError(reply)
      if (isStepwise) await this.#checkpointStep(handle, call, messages[0]!)
    }
  }

  /** A call can time out after the sink has accepted an entry. Its last entry or its batch is then sent again. */
  async #checkpointStep(handle: WalConsumer<Payload>, { messages, signal }: Call, message: Message): Promise<void> {
    const mayRepeat = message === messages.at(-1) || this.plan.options.wholeBatches
    const onAbort = () =>
      mayRepeat && signal.reason?.code === 'WAL_TIMEOUT' && this.ledger.allowRepeats('timeoutTooShort')
    signal.addEventListener('abort', onAbort)
    await this.#occupySlot(handle.checkpoint(message.index).catch(() => {}))
    signal.removeEventListener('abort', onAbort)
  }

  async #occupySlot(work: Promise<unknown>): Promise<void> {
    this.#otherWork.add(work)
    await work
    this.#otherWork.delete(work)
  }

  async #appendFollowUps({ messages, life }: Call): Promise<void> {
    const { wal, model } = this.#service
    for (const cause of messages.filter(({ id, needsNoFollowUp }) => id % 4 === 0 && !needsNoFollowUp)) {
      const followUp = Object.assign(model.create(cause.key, 20), { needsNoFollowUp: true })
      const index = await wal.append(followUp.data, { key: followUp.key }).catch(error => {
        this.troubleAt = clock.now
        throw error
      })
      if (life !== this.#service.life) return never()
      model.confirm(followUp, index)
      cause.needsNoFollowUp = true
    }
  }

  async #send(call: Call): Promise<Reply> {
    const { messages } = call
    if (call.life !== this.#service.life) return never()
    this.emit('request', call)
    this.inFlight.add(call)
    const reply = await this.sink.request(messages, call.signal)
    if (call.life !== this.#service.life) return never()
    this.inFlight.delete(call)

    this.#trace('sent', messages.length, 'from', messages[0]?.index, messages[0]?.key, '->', reply.status)
    this.emit('reply', call, reply)
    if (reply.status !== 200) {
      this.troubleAt = clock.now
      this.refusedInRow.add(messages[0])
    } else if (messages.length > 0) {
      for (const message of messages) this.#settle(message, 'delivered', call.epoch)
      this.deliveredAt = clock.now
      this.#resetRejections()
    }
    return reply
  }

  #gaveUp(index: number, outcome: Outcome, error: unknown): void {
    this.#trace(outcome, index)
    // The index can already belong to another message, of which a follower knows nothing yet.
    const isReplaced = ({ index: own, truncatedAt }: Message) =>
      own === index && truncatedAt !== undefined && since(truncatedAt) <= FOLLOWER_POLL_MS
    const wasCalled = [...this.refusedInRow].some(message => message !== undefined && isReplaced(message))
    if (allows('followerLag', this.plan.isOnFollower === true && wasCalled && !isExpiry(error as WalError))) return

    this.#service.model.withMessageAt(index, message => {
      this.emit('giveUp', message, error as WalError)
      // A dead letter that waits for space can complete after a seek(), which asks for the entry again.
      this.#settle(message, outcome, isExpiry(error as WalError) ? undefined : this.#calledIn.get(message))
      this.#calledIn.delete(message)
    })
  }

  #lost(first: number, last: number): void {
    this.#trace('lost', first, 'to', last)
    this.emit('lost', first, last)
    this.ledger.lostRanges.push({ first, last })
    this.progressAt = clock.now
    for (const message of this.#service.model.between(first, last))
      if (this.ledger.wants(message)) this.#settle(message, 'lost')
  }

  #settle(message: Message, outcome: Outcome, epoch?: number): void {
    this.ledger.settle(message, outcome, epoch)
    this.settled++
    this.progressAt = clock.now
  }

  #trace(...values: unknown[]): void {
    this.#service.run.trace(this.name, ...values)
  }
}

function passesFilter({ filter }: ConsumerPlan, { id, key }: { id?: number; key?: string | undefined }): boolean {
  if (filter === undefined) return true
  return filter === 'data' ? id! % 3 === 0 : key?.startsWith('k1') === true
}

const decideByStatus: RunOptions<Payload>['onError'] = error => {
  if (!(error instanceof SinkError)) return 'retry'
  const { status, retryAfterMs = 0 } = error.reply
  if (status === 429) return { retryAfterMs }
  return status === 400 || status === 413 ? 'dead-letter' : 'retry'
}
