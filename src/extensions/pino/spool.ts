import { isWorking } from '../../core/status.js'
import type { EntryInput, Wal } from '../../index.js'
import { pauseOrAbort, settlesWithin } from '../../util/clock.js'
import { succeeds } from '../../util/promises.js'
import { type Buffers, closeQuietly } from './buffers.js'
import { Forwarder, type Sending } from './forwarder.js'
import { NOTHING_PLANNED, RefusedLines, type Schedule } from './refused-lines.js'

/** How long the start waits for a buffer, including the time that the worker has taken to load. */
const START_MS = 2000
/** The part of an exit that is kept for storing the checkpoints. */
const CLOSE_MS = 700
/** How long an exit waits for the count of the lines in other buffers, one of which may need a long recovery. */
const COUNT_MS = 1000
const ADOPTION_INTERVAL_MS = 10_000
/** One in this many searches also tries the buffers that seem to be locked. */
const THOROUGH_SEARCHES = 6
/**
 * If this many buffers fail to open, the cause is probably the disk, and creating more would only litter it. A few can have
 * a bad sector each.
 */
const MAX_FAILED_OPENS = 10
/** A buffer that gives one of these needs a person, such as for `walrus-wal repair`. */
const UNUSABLE: readonly unknown[] = ['WAL_CORRUPT', 'WAL_MISMATCH', 'WAL_UNSUPPORTED_VERSION']
/** Ends the search on a file system that reports every lock as taken. */
const MAX_BUFFERS = 1000

interface SpoolConfig extends Sending {
  buffers: Buffers
  maxBytes: number
  exitTimeoutMs: number
  /** Undefined if `url` is a function. */
  origin: string | undefined
}

interface OpenBuffer {
  path: string
  wal: Wal<string>
  forwarder: Forwarder
  refused: RefusedLines
}

/**
 * Stores the lines of this process in the first buffer that it can open, and sends them. It also *adopts* the buffers that
 * other processes have left, and sends their lines.
 */
export class Spool {
  readonly #config: SpoolConfig
  /** Undefined until a buffer could be opened, and after it has failed. */
  #own: OpenBuffer | undefined
  /** One at a time, so that a process that starts during an outage still finds a free buffer. */
  #adopted: OpenBuffer | undefined
  /** The first attempt to open a buffer. It never rejects. */
  #started: Promise<unknown> = Promise.resolve()
  /** Resolves after the search for buffers that an exit makes. */
  #adoption = Promise.resolve()
  /** The buffers that are empty or unusable, with the claim that they had then. */
  readonly #finished = new Map<string, string>()
  readonly #schedules = new Map<string, Schedule>()
  /** The other buffers that an exit has visited. */
  readonly #visitedAtExit = new Map<string, OpenBuffer>()
  readonly #exiting = new AbortController()
  /** Once an exit has no more time for sending, the other buffers are only counted. */
  #isClosed = false

  constructor(config: SpoolConfig) {
    this.#config = config
  }

  get maxBytes(): number {
    return this.#config.maxBytes
  }

  /** Never rejects. After a failure, append() opens the buffer. A long recovery must not block an exit. */
  async start(loadMs: number): Promise<void> {
    const { clock, reporter } = this.#config
    this.#started = this.#openOwn().catch(reason => reporter.report('cannot open the buffer, will retry', { reason }))
    this.#adoption = this.#started.then(() => this.#adoptUntilExit())
    await settlesWithin(clock, this.#started, Math.max(0, START_MS - loadMs))
  }

  /** Calls must not overlap. */
  async append(lines: readonly EntryInput<string>[]): Promise<void> {
    await this.#started
    await this.#releaseIfFailed()
    const { wal } = this.#own ?? (await this.#openOwn())
    await wal.appendEntries(lines)
  }

  /** Never rejects, and ends by `deadline`, a monotonic time. What it does not finish, another process does. */
  async close(deadline: number): Promise<void> {
    const { clock, exitTimeoutMs, reporter } = this.#config
    const leftMs = () => deadline - clock.monotonic()

    this.#exiting.abort()
    if (this.#adopted !== undefined) this.#visitedAtExit.set(this.#adopted.path, this.#adopted)
    void this.#adopted?.forwarder.hurry()
    const sendingOwn = this.#started.then(() => this.#own?.forwarder.hurry()).then(() => this.#own?.refused.passed)
    await settlesWithin(clock, Promise.all([sendingOwn, this.#adoption]), Math.min(exitTimeoutMs, leftMs() - CLOSE_MS))
    this.#isClosed = true

    const closing = Promise.all([closeBuffer(this.#own), closeBuffer(this.#adopted)])
    await settlesWithin(clock, Promise.all([closing, this.#adoption]), Math.min(COUNT_MS, leftMs()))

    const left = [this.#own ?? [], ...this.#visitedAtExit.values()].flat()
    const unsent = left.map(({ forwarder }) => forwarder.remaining)
    const refused = left.map(({ refused }) => refused.remaining)
    reporter.reportSum('unsent lines remain in the buffer', unsent, 'Not accepted by the sink within exitTimeoutMs')
    reporter.reportSum('refused lines remain in the buffer', refused)
    await settlesWithin(clock, closing, leftMs())
  }

  // ---- the buffer of this process

  async #openOwn(): Promise<OpenBuffer> {
    const { buffers } = this.#config
    const failures: unknown[] = []

    for (let number = 1; ; number++) {
      const path = buffers.pathOf(number)
      try {
        this.#own = await this.#forward(path, await buffers.claim(path, this.#config), { isOwn: true })
        if (this.#own === undefined) throw new Error('The transport is closed')
        if (failures.length > 0) this.#config.reporter.report('cannot open a buffer', { reason: failures[0] })
        return this.#own
      } catch (reason) {
        const { code } = Object(reason)
        if (UNUSABLE.includes(code)) await this.#leaveAside(path, reason)
        else if (code !== 'WAL_LOCKED') failures.push(reason)

        const isHopeless = code === 'WAL_NO_SPACE' || failures.length === MAX_FAILED_OPENS || number === MAX_BUFFERS
        if (isHopeless || this.#isClosed) throw failures[0] ?? reason
      }
    }
  }

  /** A log that has failed accepts and sends nothing until it is opened again. Its logger has reported the error. */
  async #releaseIfFailed(): Promise<void> {
    const own = this.#own
    if (own === undefined || isWorking(own.wal) || this.#isClosed) return
    await closeBuffer(own)
    if (this.#own === own) this.#own = undefined
  }

  /** Starts to send a buffer. If it is too late for that, closes it and resolves to undefined. */
  async #forward(path: string, wal: Wal<string>, { isOwn }: { isOwn: boolean }): Promise<OpenBuffer | undefined> {
    const { buffers } = this.#config
    const schedule = this.#schedules.get(path) ?? { ...NOTHING_PLANNED }
    this.#schedules.set(path, schedule)

    // As in the buffer itself, an adoption applies no limit.
    const open = (create: boolean) => buffers.openRefused(`${path}/refused`, create, isOwn ? this.maxBytes : undefined)
    const exiting = this.#exiting.signal
    const refused = new RefusedLines({ ...this.#config, path: `${path}/refused`, schedule, exiting, open })
    const buffer = { path, wal, refused, forwarder: new Forwarder({ ...this.#config, wal, refused, isOwn }) }

    if (this.#isClosed || (exiting.aborted && !isOwn)) this.#visitedAtExit.set(path, buffer)
    if (!this.#isClosed) return buffer
    await closeBuffer(buffer)
    return undefined
  }

  async #leaveAside(path: string, reason: unknown): Promise<void> {
    const claim = await this.#config.buffers.readClaim(path)
    if (this.#finished.get(path) !== claim) this.#config.reporter.report('unusable buffer left aside', { reason })
    this.#finished.set(path, claim)
  }

  // ---- the buffers of other processes

  async #adoptUntilExit(): Promise<void> {
    const { buffers, clock } = this.#config
    const { signal } = this.#exiting

    for (let searches = 0; ; searches++) {
      const isLast = signal.aborted
      await this.#releaseIfFailed()

      // A short job may end during its first adoption. In a fixed order, one failing line would hide all later buffers.
      const paths = await buffers.list()
      const first = Math.floor(clock.now()) % paths.length
      for (const path of [...paths.slice(first), ...paths.slice(0, first)]) {
        if (path !== this.#own?.path) await this.#visit(path, isLast || searches % THOROUGH_SEARCHES === 0)
      }

      if (isLast) return
      if (!signal.aborted) await pauseOrAbort(clock, ADOPTION_INTERVAL_MS, signal).catch(() => undefined)
    }
  }

  /** Never rejects. */
  async #visit(path: string, isThorough: boolean): Promise<void> {
    const { buffers, reporter } = this.#config
    if (this.#visitedAtExit.has(path)) return

    try {
      await buffers.assertNotLinked(path)
      if (this.#finished.get(path) === (await buffers.readClaim(path)) && !this.#needsPass(path)) return
      if (!isThorough && (await buffers.seemsLocked(path))) return await this.#compareOrigins(path)
      await this.#adopt(path)
    } catch (reason) {
      const { code } = Object(reason)
      if (code === 'WAL_LOCKED') await this.#compareOrigins(path)
      else if (UNUSABLE.includes(code)) await this.#leaveAside(path, reason)
      // Without a buffer of its own, the process has reported this failure already.
      else if (code !== 'WAL_NOT_FOUND' && this.#own && isWorking(this.#own.wal))
        reporter.report('cannot open a buffer', { reason })
    }
  }

  /** An exit opens the buffer before its pass is due, to count the refused lines. */
  #needsPass(path: string): boolean {
    const { pauses, dueAt } = this.#schedules.get(path) ?? NOTHING_PLANNED
    return pauses > 0 && (this.#config.clock.monotonic() >= dueAt || this.#exiting.signal.aborted)
  }

  /** Sends the buffer's lines. If that keeps failing, the other buffers get their turn first. */
  async #adopt(path: string): Promise<void> {
    const { buffers } = this.#config
    const adopted = await this.#forward(path, await buffers.adopt(path), { isOwn: false })
    if (adopted === undefined) return
    this.#adopted = adopted
    const claim = await buffers.readClaim(path)

    const isSent = await Promise.race([succeeds(adopted.forwarder.sent), adopted.forwarder.stuck])
    await adopted.refused.passed
    await closeBuffer(adopted)
    this.#adopted = undefined
    // A full disk can keep the next owner from writing its claim too, so a missing one proves nothing.
    if (isSent && claim !== '') this.#finished.set(path, claim)
  }

  async #compareOrigins(path: string): Promise<void> {
    const { buffers, origin, reporter } = this.#config
    const other = await buffers.originOfOwner(path)
    if (origin === undefined || other === undefined || other === origin) return

    const reason = `${buffers.pathOf(1)} is used for ${origin} and ${other}, so lines can go to either. Give each its own directory`
    reporter.report('transports with different origins share a directory', { reason })
  }
}

/** The buffer is closed last, because its lock also keeps other processes from its refused lines. */
async function closeBuffer(buffer: OpenBuffer | undefined): Promise<void> {
  await Promise.all([buffer?.forwarder.stop(), buffer?.refused.close()])
  await closeQuietly(buffer?.wal)
}
