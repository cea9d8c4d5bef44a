import { EventEmitter } from 'node:events'
import type { ConnectionOptions } from 'node:tls'
import type { DurableWatermark } from '../codec/metadata/manifest.js'
import { CheckpointDirectory } from '../consumers/checkpoint-directory.js'
import { logClosed, WalError } from '../core/errors.js'
import type { Logger } from '../core/types.js'
import { isNoSpace } from '../file-system/errno.js'
import { ioError } from '../file-system/io-error.js'
import type { FileSystem } from '../file-system/types.js'
import { CONSUMERS_NAME } from '../segments/model/name.js'
import { onAbort } from '../util/abort.js'
import type { Clock } from '../util/clock.js'
import { emitIsolated } from '../util/emit.js'
import { nextTick, setImmediate } from '../util/timers.js'
import { addressText, connectTo, type Target } from './address.js'
import { BackOff } from './back-off.js'
import type { Channel } from './channel.js'
import { publishStandby } from './channels.js'
import { isFinal, openConnection } from './connection.js'
import { CopyFiles, OutOfStep } from './copy-files.js'
import type { Plan } from './plan.js'
import { Rate } from './rate.js'
import { Receiver } from './receiver.js'
import type { StandbyState } from './standby-state.js'
import type { StandbyEvents, StandbyReplication, StandbyStatus } from './types.js'

export interface ReplicationParts {
  fs: FileSystem
  clock: Clock
  logger: Logger
  directory: string
  target: Target
  tls: ConnectionOptions | undefined
  secret: Uint8Array | undefined
  heartbeatMs: number
  timeoutMs: number
  retry: { minDelayMs: number; maxDelayMs: number }
  onDiverged: 'refuse' | 'set-aside'
  state: StandbyState
}

type State = StandbyStatus['state']

/** Nothing is connected to any more. */
const OVER: ReadonlySet<State> = new Set(['stopped', 'closed', 'promoted'])

/** Keeps a copy up to date: connects, receives, and connects again, until it is stopped or told that it never will be let in. */
export class Replication extends EventEmitter<StandbyEvents> implements StandbyReplication {
  readonly #config: ReplicationParts
  readonly #checkpoints: CheckpointDirectory
  readonly #backOff: BackOff
  readonly #rate: Rate
  readonly #watchers = new Set<() => void>()
  #files: CopyFiles
  #base: CopyFiles | undefined
  #channel: Channel | undefined
  #receiver: Receiver | undefined
  #state: State = 'connecting'
  #error: Error | undefined
  #running: Promise<void> | undefined
  #cancelPause: (() => void) | undefined
  /** Gives up the connection that is being made. */
  readonly #ending = new AbortController()
  #receivedBytes = 0
  #connects = 0
  #bases = 0
  /** The copy's files are to be opened anew before anything is written to them. */
  #isDoubtful = false
  /** What happened before anybody could listen. */
  #untold: (() => void)[] | undefined = []

  constructor(parts: ReplicationParts, files: CopyFiles) {
    super()
    this.#config = parts
    this.#files = files
    this.#backOff = new BackOff(parts.retry)
    this.#rate = new Rate(parts.clock)
    this.#checkpoints = new CheckpointDirectory(parts.fs, `${parts.directory}/${CONSUMERS_NAME}`)
  }

  get files(): CopyFiles {
    return this.#files
  }

  get error(): Error | undefined {
    return this.#error
  }

  get state(): State {
    return this.#state
  }

  /** Whether the first attempt to connect is over, whatever came of it. */
  get hasTried(): boolean {
    return this.#connects > 0 || this.#error !== undefined
  }

  status(): StandbyStatus {
    return {
      id: this.#config.state.id,
      state: this.#state,
      error: this.#error,
      durableIndex: this.#files.durableIndex,
      receivedBytes: this.#receivedBytes,
      bytesPerSecond: this.#rate.perSecond(),
      silentMs: this.#channel?.silentMs,
      connects: this.#connects,
      bases: this.#bases,
    }
  }

  waitForLive({ signal }: { signal?: AbortSignal } = {}): Promise<void> {
    return this.until(() => this.#state === 'live', signal)
  }

  /** Resolves once something is so. Rejects when it never will be: the standby is stopped or closed. */
  until(isSo: () => boolean, signal?: AbortSignal): Promise<void> {
    if (signal?.aborted) return Promise.reject(signal.reason)
    return new Promise((resolve, reject) => {
      const end = (settle: () => void) => {
        this.#watchers.delete(look)
        forget()
        settle()
      }
      const look = () => {
        if (isSo()) end(resolve)
        else if (this.#state === 'stopped') end(() => reject(this.#error))
        else if (this.#state === 'closed' || this.#state === 'promoted')
          end(() => reject(logClosed(this.#config.directory)))
      }
      const forget = signal === undefined ? () => {} : onAbort(signal, reason => end(() => reject(reason)))
      this.#watchers.add(look)
      look()
    })
  }

  /** Whoever waits for something looks whether it is so. */
  look(): void {
    this.#changed()
  }

  /** Whoever ends it waits for what is still received: that changes the copy, and not that this is its end. */
  #changed(state: State = this.#state): void {
    if (!this.#isOver || OVER.has(state)) this.#state = state
    for (const look of [...this.#watchers]) look()
  }

  #tell<K extends keyof StandbyEvents>(name: K, ...payload: StandbyEvents[K]): void {
    publishStandby(name, payload[0], this.#config.directory)
    const tell = () => emitIsolated(this as EventEmitter, name, payload)
    if (this.#untold === undefined) nextTick(tell)
    else this.#untold.push(tell)
  }

  /** Whoever opened the standby can listen from now on: what has happened meanwhile is told in a later turn. */
  listened(): void {
    setImmediate(() => {
      const untold = this.#untold ?? []
      this.#untold = undefined
      for (const tell of untold) tell()
    })
  }

  // ---- connecting

  start(): void {
    this.#running = this.#run()
  }

  get #isOver(): boolean {
    return OVER.has(this.#state)
  }

  async #run(): Promise<void> {
    while (!this.#isOver) {
      const error = await this.#once().catch(cause => cause as Error)
      this.#channel = undefined
      if (this.#isOver) return
      this.#error = error
      if (this.#isFinal(error)) return this.#stop(error)
      const retryMs = Math.round(this.#backOff.next())
      this.#config.logger.warn(
        { directory: this.#config.directory, address: addressText(this.#config.target), error, retryMs },
        'the standby has no connection to its writer',
      )
      this.#tell('disconnect', { error, retryMs })
      this.#changed('connecting')
      await this.#pause(retryMs)
    }
  }

  #isFinal(error: Error): boolean {
    return (
      isFinal(error) || (error instanceof WalError && (error.code === 'WAL_FAILED' || error.code === 'WAL_CORRUPT'))
    )
  }

  #stop(cause: Error): void {
    const error = cause instanceof WalError ? cause : new WalError('WAL_FAILED', cause.message, { cause })
    this.#error = error
    this.#config.logger.error({ directory: this.#config.directory, error }, 'the standby has stopped')
    this.#tell('stop', { error })
    this.#changed('stopped')
  }

  #pause(delayMs: number): Promise<void> {
    return new Promise(resolve => {
      // A program that does nothing but this lives on while its writer is away.
      const cancel = this.#config.clock.setTimer(resolve, delayMs, { keepAlive: true })
      this.#cancelPause = () => {
        cancel()
        resolve()
      }
    })
  }

  /** One connection from beginning to end; resolves, or rejects, with why it has ended. */
  async #once(): Promise<Error> {
    const { clock, target, tls, timeoutMs, heartbeatMs, secret, state, onDiverged } = this.#config
    if (this.#isDoubtful) await this.#reopen()
    const { socket, head } = await connectTo(target, { clock, tls, timeoutMs, signal: this.#ending.signal })
    if (this.#isOver) {
      socket.destroy()
      return logClosed(this.#config.directory)
    }
    const have = this.#files.have(state.role)
    const closed = new Promise<Error>(resolve => {
      this.#channel = openConnection(socket, head, {
        ...{ clock, secret, heartbeatMs, timeoutMs },
        hello: { id: state.id, onDiverged, ...(have !== undefined && { have }) },
        onStart: (plan, generation) => this.#begin(plan, generation),
        onFrame: (kind, body) => this.#receiver?.push(kind, body),
        onClose: resolve,
        onReceived: bytes => {
          this.#receivedBytes += bytes
          this.#rate.add(bytes)
        },
      })
    })
    const error = await closed
    await this.#receiver?.stop()
    this.#receiver = undefined
    await this.#base?.close()
    this.#base = undefined
    return this.#trouble ?? error
  }

  #trouble: Error | undefined

  /** Told of every mark up to which the copy may be read. */
  onShown: (mark: DurableWatermark) => void = () => {}
  #shown: DurableWatermark | undefined

  #written(): void {
    const { shown } = this.#files
    if (shown !== undefined && shown !== this.#shown) this.onShown(shown)
    this.#shown = shown
    this.#changed()
  }

  /** What a refused write left is looked at before more is written. */
  async #reopen(): Promise<void> {
    const { fs, clock, logger, directory } = this.#config
    await this.#files.close().catch(() => undefined)
    this.#files = new CopyFiles({ fs, clock, logger, directory })
    await this.#files.open()
    this.#isDoubtful = false
  }

  // ---- receiving

  #begin(plan: Exclude<Plan, { kind: 'refuse' }>, generation: number): void {
    const { target } = this.#config
    this.#connects++
    this.#error = this.#trouble = undefined
    this.#backOff.reset()
    this.#tell('connect', { address: addressText(target) })
    const isBase = plan.kind === 'base' && this.#files.exists
    if (isBase) this.#tellBase(plan)
    const channel = this.#channel!
    const prepared = this.#prepare(plan, isBase)
    const receiver = new Receiver({
      ...{ channel, generation, isBase, checkpoints: this.#checkpoints },
      files: prepared.files,
      ready: prepared.ready,
      onLive: () => this.#live(isBase ? plan : undefined),
      onWritten: () => this.#written(),
      onError: error => this.#failed(channel, error),
    })
    this.#receiver = receiver
    this.#changed('catching-up')
  }

  /** Where what comes goes, and what has to be done before. */
  #prepare(plan: Exclude<Plan, { kind: 'refuse' }>, isBase: boolean): { files: CopyFiles; ready: Promise<void> } {
    const { fs, clock, logger, state } = this.#config
    if (!isBase) return { files: this.#files, ready: plan.kind === 'continue' ? state.isStandby() : Promise.resolve() }
    this.#base = new CopyFiles({ fs, clock, logger, directory: state.base })
    return { files: this.#base, ready: state.beginBase().then(() => undefined) }
  }

  #tellBase({ reason, lost }: Extract<Plan, { kind: 'base' }>): void {
    const { logger, directory } = this.#config
    logger.warn({ directory, reason, lost }, 'the copy does not lead to what its writer has: it gets a new base')
    if (reason !== 'empty') this.#tell('rebase', { reason, ...(lost !== undefined && { lost }) })
  }

  /** All there was has come. A base takes the place of the log. */
  async #live(plan: Extract<Plan, { kind: 'base' }> | undefined): Promise<CopyFiles> {
    if (plan !== undefined) await this.#install(plan)
    if (!this.#isOver) this.#tell('live', { durableIndex: this.#files.durableIndex })
    this.#changed('live')
    return this.#files
  }

  async #install({ reason }: Extract<Plan, { kind: 'base' }>): Promise<void> {
    const { state } = this.#config
    await this.#base!.close()
    this.#base = undefined
    this.#isDoubtful = true
    await this.#files.close()
    const keptIn = await state.installBase({ setAside: reason === 'diverged' })
    await this.#reopen()
    this.#bases++
    this.#tell('rebased', keptIn === undefined ? {} : { keptIn })
  }

  /** Space may come back, and what does not fit together may after a new beginning; what else a disk says is for a person to look at. */
  #failed(channel: Channel, error: unknown): void {
    const { directory } = this.#config
    this.#isDoubtful = true
    const mayPass =
      error instanceof OutOfStep || isNoSpace(error) || (error instanceof WalError && error.code === 'WAL_NO_SPACE')
    const told = ioError('writing the copy in', directory, error)
    const message = `The copy in ${directory} could not be written, and what of the last entries is stored is unknown: ${String(told)}. Look at the disk, and open the standby again.`
    this.#trouble = mayPass ? (error as Error) : new WalError('WAL_FAILED', message, { cause: error })
    channel.close(this.#trouble)
  }

  // ---- the end

  /** Ends the connection; what was received is written and durable when this resolves. */
  async end(state: 'closed' | 'promoted'): Promise<void> {
    const running = this.#running
    if (!this.#isOver) this.#changed(state)
    this.#cancelPause?.()
    this.#ending.abort()
    await this.#receiver?.stop()
    this.#channel?.close()
    await running
    this.#changed(state)
    if (this.#isDoubtful) await this.#reopen()
    await this.#files.settle()
    await this.#files.close()
  }
}
