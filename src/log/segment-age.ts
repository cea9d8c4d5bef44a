import type { ResolvedOptions } from '../core/options.js'
import type { ClockStepInfo, Logger, WalStats } from '../core/types.js'
import type { FileSystem } from '../file-system/types.js'
import type { Segment } from '../segments/model/segment.js'
import type { Clock } from '../util/clock.js'
import { type ClockState, ClockStateFile, type ClockStep } from './clock-state.js'
import type { EventPublisher } from './event-publisher.js'

/** Where anything goes by age. */
export function openAges(parts: {
  fs: FileSystem
  clock: Clock
  store: { directory: string; segments: readonly Segment[] }
  options: Pick<ResolvedOptions<never, unknown>, 'rotation' | 'retention' | 'logger'>
  publisher: EventPublisher
  sealedByOpening: boolean
}): SegmentAgeTracker | undefined {
  const { fs, clock, store, options, publisher, sealedByOpening } = parts
  const { rotation, retention, logger } = options
  const limit = retention?.limits.maxAgeMs ?? Number.POSITIVE_INFINITY
  if (rotation.maxAgeMs === undefined && limit === Number.POSITIVE_INFINITY) return undefined
  const { directory } = store
  const publishEvent = (step: ClockStepInfo) => publisher.publishEvent('clock', step)
  const given = { fs, clock, directory, logger, maxAgeMs: limit, segments: () => store.segments, publishEvent }
  return new SegmentAgeTracker(given, { sealedByOpening })
}

export interface SegmentAgeConfig {
  fs: FileSystem
  clock: Clock
  directory: string
  logger: Logger
  /** What is older is given up; infinite for nothing. */
  maxAgeMs: number
  segments: () => readonly Segment[]
  publishEvent: (step: ClockStepInfo) => void
}

/** Nothing has an age before. */
const FIRST_MS = 2000
/** What the clocks may differ by from one look to the next, because they are read one after the other. */
const TOLERANCE_MS = 1000
/** A smaller step is taken into account, and is nobody's news. */
const TELL_MS = 10_000
/** A time in which the log was closed counts once the clocks have agreed for so long, */
const AGREED_MS = 5 * 60_000
/** for longer after a longer time: ten years take nine hours, */
const AGREED_SHARE = 10_000
/** or once so many openings behind it, over at least `SPAN_MS`, have found the time of day going on as it should. */
const OPENINGS = 3
const SPAN_MS = 60_000
/** Those that hold for segments that are gone are forgotten; more than this are joined. */
const MAX_STEPS = 24
/** How much of what is happening now may be lost with the power. */
const NOTE_EVERY_MS = 60_000

/**
 * How old things are, by the least of what the clocks allow. While the log is open the monotonic clock alone counts: it does not go on
 * while a machine sleeps, and nobody sets it. Between two openings there is only the time of day, which may have been wrong at either
 * end; so such a time counts only once it is certain, and a step of the clock never does.
 */
export class SegmentAgeTracker {
  readonly #config: SegmentAgeConfig
  readonly #file: ClockStateFile
  readonly #openedWall: number
  readonly #openedAt: number
  /** By the monotonic clock: when segments were begun and sealed since the log was opened. */
  readonly #begunAt = new WeakMap<Segment, number>()
  readonly #sealedAt = new WeakMap<Segment, number>()
  /** Those that were there at the opening. */
  readonly #old: WeakSet<Segment>
  /** Between segments below this and the opening the log was closed. */
  readonly #closedBefore: number
  #offset: number
  /** Differences between the clocks that were too small to be a step, added up. */
  #drift = 0
  #agreedSince: number
  #steps: ClockStep[] = []
  /** Steps since the opening: they concern later ones. */
  #newSteps: ClockStep[] = []
  #openings = 1
  #loaded: Promise<void> | undefined
  #isLoaded = false
  #notedAt = Number.NEGATIVE_INFINITY
  #writing: Promise<void> = Promise.resolve()
  #waitUntil: number
  #told = { steps: 0, lastStepMs: 0 }
  #closed = false

  /** `sealedByOpening`: the opening itself has sealed the segment before the active one. */
  constructor(config: SegmentAgeConfig, { sealedByOpening }: { sealedByOpening: boolean }) {
    const { clock, segments } = config
    this.#config = config
    this.#file = new ClockStateFile(config.fs, config.directory)
    this.#openedWall = clock.now()
    this.#openedAt = this.#agreedSince = clock.monotonic()
    this.#offset = this.#openedWall - this.#openedAt
    this.#waitUntil = this.#openedAt + FIRST_MS
    const [before, active] = segments().slice(-2)
    this.#closedBefore = ((sealedByOpening ? before : active) ?? before)?.id ?? 0
    this.#old = new WeakSet(segments())
    if (sealedByOpening) this.#begunAt.set(segments().at(-1)!, this.#openedAt)
  }

  /** Milliseconds until any age is known, at least. */
  get waitMs(): number {
    return Math.max(0, this.#waitUntil - this.#config.clock.monotonic())
  }

  stats(): NonNullable<WalStats['clock']> {
    const uncountedMs = this.#steps.reduce((sum, { ms }) => sum + Math.max(0, ms), 0)
    return { ...this.#told, uncountedMs }
  }

  /** Milliseconds since a segment was sealed; undefined while that cannot be said. */
  readonly sinceSealed = (segment: Segment): number | undefined => {
    if (!this.#isLoaded || this.waitMs > 0) return undefined
    return this.#sinceSealed(segment)
  }

  #sinceSealed(segment: Segment): number {
    return this.#sinceOpened(this.#sealedAt, segment) ?? this.#age(segment.sealedAt, segment.id)
  }

  /** Milliseconds since a segment was begun, at least. */
  sinceBegun(segment: Segment): number {
    return this.#sinceOpened(this.#begunAt, segment) ?? this.#age(segment.header.createdAt, segment.id - 1)
  }

  /** By the monotonic clock. A truncation seals and begins segments in passing: they are as old as they are known. */
  #sinceOpened(times: WeakMap<Segment, number>, segment: Segment): number | undefined {
    const now = this.#config.clock.monotonic()
    const at = times.get(segment) ?? (this.#old.has(segment) ? undefined : now)
    if (at === undefined) return undefined
    times.set(segment, at)
    return now - at
  }

  /** Since a time of day before the opening, in which segments above `id` were not there yet. */
  #age(stamp: number, id: number): number {
    const open = this.#config.clock.monotonic() - this.#openedAt
    if (!this.#isLoaded) return open
    let before = this.#openedWall - stamp
    for (const { beforeId, ms } of this.#steps) if (id < beforeId) before -= ms
    return Math.max(0, before) + open
  }

  /** A segment was sealed, and the next one begun. */
  sealed(segment: Segment, next: Segment): void {
    // A step that is noticed only now came before the time of day that the segment was sealed with.
    this.#look(segment.id)
    const now = this.#config.clock.monotonic()
    this.#sealedAt.set(segment, now)
    this.#begunAt.set(next, now)
  }

  /** Compares the clocks, and counts what has become certain. Never rejects. */
  async look(): Promise<void> {
    await this.#load()
    if (this.#closed) return
    this.#look(this.#activeId)
    const certain = this.#certain()
    if (certain > 0) this.#tellCounted(certain)
    const now = this.#config.clock.monotonic()
    if (now - this.#notedAt >= NOTE_EVERY_MS || certain > 0) this.#note()
  }

  /** Notes how far time has come, and lets go of the file. Never rejects. */
  async close(): Promise<void> {
    if (this.#closed) return
    await this.#load()
    this.#look(this.#activeId)
    this.#note()
    this.#closed = true
    await this.#writing
    await this.#file.close().catch(error => this.#report(error))
  }

  get #activeId(): number {
    return this.#config.segments().at(-1)!.id
  }

  // ---- steps

  #look(beforeId: number): void {
    const { clock } = this.#config
    const wall = clock.now()
    const offset = wall - clock.monotonic()
    const ms = offset - this.#offset
    this.#offset = offset
    this.#drift += ms
    if (Math.abs(ms) <= TOLERANCE_MS && Math.abs(this.#drift) <= TOLERANCE_MS) return
    const step = { beforeId, ms: this.#drift, never: this.#drift, opening: this.#openings, wall }
    this.#drift = 0
    this.#newSteps.push(step)
    takeBack(this.#steps, step.ms)
    this.#agreedSince = clock.monotonic()
    if (Math.abs(step.ms) >= TELL_MS) this.#tellStep(step.ms, true)
    if (this.#isLoaded) this.#note()
  }

  #tellStep(stepMs: number, whileOpen: boolean): void {
    const { logger, directory, publishEvent } = this.#config
    this.#told = { steps: this.#told.steps + 1, lastStepMs: stepMs }
    const when = whileOpen ? 'while the log was open, or the machine slept' : 'while the log was closed'
    logger.warn({ directory, stepMs }, `the time of day was set ${when}: it does not count for the age of segments`)
    publishEvent({ stepMs, whileOpen, counted: false })
  }

  // ---- time in which the log was closed

  #load(): Promise<void> {
    this.#loaded ??= this.#readNote()
    return this.#loaded
  }

  async #readNote(): Promise<void> {
    const note = await this.#file.read().catch(error => this.#report(error))
    const oldest = this.#config.segments()[0]!.id
    this.#steps = (note?.steps ?? []).filter(step => step.beforeId > oldest)
    this.#openings = (note?.openings ?? 0) + 1
    for (const step of this.#newSteps) {
      step.opening = this.#openings
      takeBack(this.#steps, step.ms)
    }
    const { createdAt } = this.#config.segments().at(-1)!.header
    this.#closedFor(this.#openedWall - (note?.wall ?? createdAt))
    this.#isLoaded = true
    this.#note()
    const [segment] = this.#config.segments()
    const uncounted = segment === undefined ? 0 : this.#openedWall - segment.sealedAt
    const { logger, directory, maxAgeMs } = this.#config
    if (segment?.sealed && uncounted > maxAgeMs && this.#sinceSealed(segment) <= maxAgeMs) {
      const message =
        'by the time of day segments are older than retention.maxAgeMs; they stay until it is certain that the clock was right'
      logger.warn({ directory, closedMs: this.stats().uncountedMs, maxAgeMs }, message)
    }
  }

  #closedFor(ms: number): void {
    if (ms === 0) return
    const step = {
      beforeId: this.#closedBefore,
      ms,
      never: Math.min(0, ms),
      opening: this.#openings,
      wall: this.#openedWall,
    }
    if (ms < 0) takeBack(this.#steps, ms)
    this.#steps.push(step)
    if (ms <= -TELL_MS) this.#tellStep(ms, false)
  }

  /** Takes what has become certain out of the steps; returns how much that is. */
  #certain(): number {
    let counted = 0
    for (const step of this.#steps) {
      const open = step.ms - step.never
      if (open <= 0 || !this.#isCertain(step, open)) continue
      counted += open
      step.ms = step.never
    }
    this.#steps = this.#steps.filter(({ ms }) => ms !== 0)
    return counted
  }

  #isCertain({ opening, wall }: ClockStep, ms: number): boolean {
    const agreed = this.#config.clock.monotonic() - this.#agreedSince
    if (agreed >= Math.max(AGREED_MS, ms / AGREED_SHARE)) return true
    const wentOn = this.#openedWall - wall >= Math.max(SPAN_MS, ms / AGREED_SHARE)
    const isUnbroken = ![...this.#steps, ...this.#newSteps].some(step => step.never !== 0 && step.opening >= opening)
    return this.#openings - opening >= OPENINGS && wentOn && isUnbroken
  }

  /** Before anything goes for it, and with a moment in which somebody may react. */
  #tellCounted(ms: number): void {
    const { logger, directory, publishEvent, clock, maxAgeMs } = this.#config
    const oldest = this.#config.segments()[0]
    const isOld = oldest?.sealed === true && this.#sinceSealed(oldest) > maxAgeMs
    this.#waitUntil = Math.max(this.#waitUntil, clock.monotonic() + FIRST_MS)
    const message = 'time in which the log was closed counts for the age of segments from now on'
    if (isOld) logger.warn({ directory, closedMs: ms, maxAgeMs }, `${message}, and some are older than maxAgeMs by it`)
    else logger.debug({ directory, closedMs: ms }, message)
    if (isOld || ms >= TELL_MS) publishEvent({ stepMs: ms, whileOpen: false, counted: true })
  }

  // ---- the note

  #note(): void {
    if (this.#closed) return
    this.#notedAt = this.#config.clock.monotonic()
    const steps = joined([...this.#steps, ...this.#newSteps])
    const note: ClockState = { wall: this.#config.clock.now(), openings: this.#openings, steps }
    this.#writing = this.#writing.then(() => this.#file.write(note)).catch(error => this.#report(error))
  }

  #report(error: unknown): undefined {
    const { logger, directory } = this.#config
    logger.warn(
      { directory, error },
      'the note on the time of day failed; time in which the log is closed counts later',
    )
  }
}

/** The clock was set back: so much of the times before it was no time at all. */
function takeBack(steps: ClockStep[], ms: number): void {
  let left = Math.max(0, -ms)
  for (const step of steps.toReversed()) {
    const part = Math.min(left, Math.max(0, step.ms - step.never))
    step.never += part
    left -= part
  }
}

/** Few enough to be noted. What is joined makes nothing older than it is: of two, both hold for whatever the later one holds for. */
function joined(steps: ClockStep[]): ClockStep[] {
  const kept = steps.map(step => ({ ...step }))
  while (kept.length > MAX_STEPS) {
    const [first, second] = kept.splice(0, 2) as [ClockStep, ClockStep]
    const ms = Math.max(0, first.ms) + second.ms
    kept.unshift({ ...second, ms, never: Math.max(0, first.never) + second.never })
  }
  return kept
}
