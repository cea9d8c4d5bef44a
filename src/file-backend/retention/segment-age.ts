import type { FileSystem } from '../../common/backend/file-system.js'
import type { ResolvedOptions } from '../../common/options.js'
import type { ClockStepInfo } from '../../common/types/events.js'
import type { Logger } from '../../common/types/opening.js'
import type { WalStats } from '../../common/types/reports.js'
import type { EventPublisher } from '../../engine/event-publisher.js'
import { compareChains, type Segment } from '../../segments/model/segment.js'
import { minimum } from '../../util/arrays.js'
import type { Clock } from '../../util/clock.js'
import { type ClockState, ClockStateFile, type ClockStep } from './clock-state.js'

/** Returns undefined unless rotation or retention has an age limit. */
export function createAgeTracker(parts: {
  fs: FileSystem
  clock: Clock
  store: { directory: string; segments: readonly Segment[] }
  options: Pick<ResolvedOptions<never, unknown>, 'rotation' | 'retention' | 'logger'>
  publisher: EventPublisher
  sealedByRecovery: boolean
}): SegmentAgeTracker | undefined {
  const { fs, clock, store, options, publisher, sealedByRecovery } = parts
  const { rotation, retention, logger } = options
  const limit = retention?.limits.maxAgeMs ?? Number.POSITIVE_INFINITY
  if (rotation.maxAgeMs === undefined && limit === Number.POSITIVE_INFINITY) return undefined
  const { directory } = store
  const publishEvent = (step: ClockStepInfo) => publisher.publishEvent('clock', step)
  const config = { fs, clock, directory, logger, maxAgeMs: limit, segments: () => store.segments, publishEvent }
  return new SegmentAgeTracker(config, { sealedByRecovery })
}

export interface SegmentAgeConfig {
  fs: FileSystem
  clock: Clock
  directory: string
  logger: Logger
  /** The retention age limit, or Infinity. */
  maxAgeMs: number
  segments: () => readonly Segment[]
  publishEvent: (step: ClockStepInfo) => void
}

/** Age-based deletion waits this long after startup and after downtime is confirmed. */
const GRACE_MS = 2000
/** Differences between the wall clock and the monotonic clock up to this size are noise. */
const TOLERANCE_MS = 1000
/** Smaller steps are compensated for but not reported. */
const MIN_REPORTED_STEP_MS = 10_000
/** Downtime is confirmed once the two clocks have agreed for this long. */
const CONFIRM_MS = 5 * 60_000
/** Confirmation also takes at least the downtime divided by this: about nine hours for ten years. */
const CONFIRM_DIVISOR = 10_000
/**
 * For short-lived processes, this many restarts without a clock step, over at least `SPAN_MS`, also confirm downtime.
 */
const CONFIRM_RESTARTS = 3
const SPAN_MS = 60_000
/** Older steps are merged to bound the size of the state file. */
const MAX_STEPS = 24
const SAVE_INTERVAL_MS = 60_000

/**
 * Computes a lower bound for the age of segments, so that a wrong wall clock cannot cause early deletion.
 *
 * While the log is open, only the monotonic clock counts. Downtime can only be measured with the wall clock, which may
 * have been wrong at shutdown or at startup. It therefore counts only once it is confirmed, meaning that the wall clock
 * has run for a while without being corrected. Clock steps and system sleep never count.
 *
 * A clock that is corrected while the log is closed looks like downtime too. See `excludeCorrection()`.
 */
export class SegmentAgeTracker {
  readonly #config: SegmentAgeConfig
  readonly #file: ClockStateFile
  readonly #openedWall: number
  readonly #openedAt: number
  /** Monotonic times of the segments that were created or sealed since startup. */
  readonly #createdAt = new WeakMap<Segment, number>()
  readonly #sealedAt = new WeakMap<Segment, number>()
  /** Segments that existed at startup. */
  readonly #preexisting: WeakSet<Segment>
  /** For each segment whose seal time is known to be too early, the next one that can stand in for it. */
  readonly #standIns = new WeakMap<Segment, Segment>()
  /** Segments with a lower id were sealed before the latest downtime. */
  readonly #closedBefore: number
  #offset: number
  /** Sum of the clock differences that were each too small to be a step. */
  #drift = 0
  #stableSince: number
  #steps: ClockStep[] = []
  /** Steps since startup. They affect ages only after the next restart. */
  #newSteps: ClockStep[] = []
  #openCount = 1
  #loaded: Promise<void> | undefined
  #isLoaded = false
  #savedAt = Number.NEGATIVE_INFINITY
  #writing: Promise<void> = Promise.resolve()
  #noticed: readonly Segment[] = []
  #waitUntil: number
  #reported = { steps: 0, lastStepMs: 0 }
  #closed = false

  /** `sealedByRecovery` is true if recovery sealed the segment before the active one. */
  constructor(config: SegmentAgeConfig, { sealedByRecovery }: { sealedByRecovery: boolean }) {
    const { clock, segments } = config
    this.#config = config
    this.#file = new ClockStateFile(config.fs, config.directory)
    this.#openedWall = clock.now()
    this.#openedAt = this.#stableSince = clock.monotonic()
    this.#offset = this.#openedWall - this.#openedAt
    this.#waitUntil = this.#openedAt + GRACE_MS
    const [before, active] = [segments().at(-2), segments().at(-1)!]
    // Recovery can also replace the newest segment. The one before it was then sealed before the downtime.
    const isJustSealed = sealedByRecovery && before?.sealedAt === active.header.createdAt
    this.#closedBefore = isJustSealed ? before.id : active.id
    this.#preexisting = new WeakSet(segments())
    if (sealedByRecovery) this.#createdAt.set(active, this.#openedAt)
  }

  /** Milliseconds left in the grace period. */
  get waitMs(): number {
    return Math.max(0, this.#waitUntil - this.#config.clock.monotonic())
  }

  stats(): NonNullable<WalStats['clock']> {
    const uncountedMs = this.#steps.reduce((sum, { ms }) => sum + Math.max(0, ms), 0)
    return { ...this.#reported, uncountedMs }
  }

  /** Milliseconds since the segment was sealed, or undefined while loading and during the grace period. */
  sinceSealed(segment: Segment): number | undefined {
    if (!this.#isLoaded || this.waitMs > 0) return undefined
    return this.#confirmedAge(segment)
  }

  /** Like sinceSealed(), but also during the grace period, so nothing may be deleted because of it. */
  #confirmedAge(segment: Segment): number {
    const { sealedAt, id } = this.#standIns.get(segment) ?? segment
    return this.#sinceOpened(this.#sealedAt, segment) ?? this.#age(sealedAt, id)
  }

  /** Lower bound for the milliseconds since the segment was created. */
  sinceCreated(segment: Segment): number {
    return this.#sinceOpened(this.#createdAt, segment) ?? this.#age(segment.header.createdAt, segment.id - 1)
  }

  /**
   * Undefined for segments that predate startup. Segments created by a truncation age from when they are first seen.
   */
  #sinceOpened(times: WeakMap<Segment, number>, segment: Segment): number | undefined {
    const now = this.#config.clock.monotonic()
    const at = times.get(segment) ?? (this.#preexisting.has(segment) ? undefined : now)
    if (at === undefined) return undefined
    times.set(segment, at)
    return now - at
  }

  /** Age of a wall clock time from before startup, excluding the steps since segment `id` was sealed. */
  #age(wallTime: number, id: number): number {
    const open = this.#config.clock.monotonic() - this.#openedAt
    if (!this.#isLoaded) return open
    // A step back may have corrected a clock that was ahead, and whose error has already been counted as downtime.
    const byCurrentClock = this.#openedAt + this.#offset - wallTime
    const limit = byCurrentClock >= 0 ? byCurrentClock : Infinity
    return Math.max(0, Math.min(this.#ageAtOpen(wallTime, id), limit)) + open
  }

  #ageAtOpen(wallTime: number, id: number): number {
    let age = this.#openedWall - wallTime
    for (const { beforeId, ms } of this.#steps) if (id < beforeId) age -= ms
    return age
  }

  /** Called after each rotation. */
  sealed(segment: Segment, next: Segment): void {
    // A step detected now happened before the segment's seal time was recorded.
    this.#detectStep(segment.id)
    const now = this.#config.clock.monotonic()
    this.#sealedAt.set(segment, now)
    this.#createdAt.set(next, now)
  }

  /** Detects clock steps and confirms downtime. Never rejects. */
  async update(): Promise<void> {
    await this.#load()
    if (this.#closed) return
    this.#detectStep(this.#activeId)
    this.#noticeSegments()
    const confirmedMs = this.#confirmDowntime()
    if (confirmedMs > 0) this.#reportConfirmed(confirmedMs)
    const now = this.#config.clock.monotonic()
    if (now - this.#savedAt >= SAVE_INTERVAL_MS || confirmedMs > 0) this.#save()
  }

  /** For a log that closes: update(), after which the ages apply at once. */
  async endGracePeriod(): Promise<void> {
    await this.update()
    this.#waitUntil = -Infinity
  }

  /** Saves the state and closes its file. Never rejects. */
  async close(): Promise<void> {
    if (this.#closed) return
    await this.#load()
    this.#detectStep(this.#activeId)
    this.#save()
    this.#closed = true
    await this.#writing
    await this.#file.close().catch(error => this.#report(error))
  }

  /** A truncation, or the first write after a restore, begins a segment without a rotation. Its age starts here. */
  #noticeSegments(): void {
    const segments = this.#config.segments()
    for (const segment of segments.slice(compareChains(this.#noticed, segments).keptCount))
      this.#sinceOpened(segment.sealed ? this.#sealedAt : this.#createdAt, segment)
    this.#noticed = segments
  }

  get #activeId(): number {
    return this.#config.segments().at(-1)!.id
  }

  // ---- clock steps

  #detectStep(beforeId: number): void {
    const { clock } = this.#config
    const wall = clock.now()
    const offset = wall - clock.monotonic()
    const ms = offset - this.#offset
    this.#offset = offset
    this.#drift += ms
    if (Math.abs(ms) <= TOLERANCE_MS && Math.abs(this.#drift) <= TOLERANCE_MS) return
    const step = { beforeId, ms: this.#drift, excludedMs: this.#drift, openCount: this.#openCount, wall }
    this.#drift = 0
    this.#newSteps.push(step)
    excludeDowntime(this.#steps, step.ms)
    this.#stableSince = clock.monotonic()
    if (Math.abs(step.ms) >= MIN_REPORTED_STEP_MS) this.#reportStep(step.ms, true)
    if (this.#isLoaded) this.#save()
  }

  #reportStep(stepMs: number, whileOpen: boolean): void {
    const { logger, directory, publishEvent } = this.#config
    this.#reported = { steps: this.#reported.steps + 1, lastStepMs: stepMs }
    logger.warn({ directory, stepMs }, 'wall clock step detected, ignored for segment age')
    publishEvent({ stepMs, whileOpen, counted: false })
  }

  // ---- downtime

  #load(): Promise<void> {
    this.#loaded ??= this.#readState()
    return this.#loaded
  }

  async #readState(): Promise<void> {
    const state = await this.#file.read().catch(error => this.#report(error))
    const oldest = this.#config.segments()[0]!.id
    const steps = state?.steps ?? []
    const setbacks = standingSetbacks(steps)
    this.#steps = steps.filter(step => step.beforeId > oldest || setbacks.includes(step))
    this.#openCount = (state?.openCount ?? 0) + 1
    for (const step of this.#newSteps) {
      step.openCount = this.#openCount
      excludeDowntime(this.#steps, step.ms)
    }
    // Without the state, the clock may have stepped either way at any time. The earliest time makes no segment too old.
    const createdAt = minimum(this.#config.segments().map(({ header }) => header.createdAt))
    this.#recordDowntime(this.#openedWall - (state?.wall ?? createdAt))
    this.#findStandIns()
    this.#isLoaded = true
    this.#save()
    const segment = this.#config.segments()[0]!
    const uncounted = this.#openedWall - segment.sealedAt
    const { logger, directory, maxAgeMs } = this.#config
    if (segment.sealed && uncounted > maxAgeMs && this.#confirmedAge(segment) <= maxAgeMs) {
      const message = 'segments exceed retention.maxAgeMs by the wall clock, retained until the downtime is confirmed'
      logger.info({ directory, closedMs: this.stats().uncountedMs, maxAgeMs }, message)
    }
  }

  #recordDowntime(ms: number): void {
    if (ms === 0) return
    const step = {
      beforeId: ms > 0 ? this.#closedBefore : this.#firstIdAfterSetback(),
      ms,
      excludedMs: Math.min(0, ms),
      openCount: this.#openCount,
      wall: this.#openedWall,
    }
    if (ms < 0) excludeDowntime(this.#steps, ms)
    else excludeCorrection(this.#steps, step)
    this.#steps.push(step)
    if (ms <= -MIN_REPORTED_STEP_MS) this.#reportStep(ms, false)
  }

  /**
   * The clock was set back at some time after the state was saved. A crash can have lost later states, so segments can have
   * been sealed since, and must not gain that time. Those with a seal time in the future are certain to be older.
   */
  #firstIdAfterSetback(): number {
    const isOlder = ({ id, sealedAt }: Segment) => id < this.#closedBefore && sealedAt > this.#openedWall
    const lastId = this.#config.segments().findLast(isOlder)?.id ?? 0
    return Math.max(lastId + 1, this.#steps.at(-1)?.beforeId ?? 0)
  }

  /**
   * A segment that seems older than an earlier one was sealed while the clock was behind, and the record of that step is
   * lost, as in a backup. It is at least as old as the next segment that is in order. Without one, it ages from startup.
   */
  #findStandIns(): void {
    const segments = this.#config.segments()
    let leastAge = this.#ageAtOpen(segments[0]!.header.createdAt, segments[0]!.id - 1)
    const outOfOrder: Segment[] = []
    for (const segment of segments.filter(segment => segment.sealed && !this.#sealedAt.has(segment))) {
      const age = this.#ageAtOpen(segment.sealedAt, segment.id)
      if (age > leastAge + MIN_REPORTED_STEP_MS) outOfOrder.push(segment)
      else for (const earlier of outOfOrder.splice(0)) this.#standIns.set(earlier, segment)
      leastAge = Math.min(leastAge, age)
    }
    for (const segment of outOfOrder) this.#sealedAt.set(segment, this.#openedAt)
  }

  /** Removes newly confirmed downtime from the steps and returns it in milliseconds. */
  #confirmDowntime(): number {
    let counted = 0
    for (const step of this.#steps) {
      const open = step.ms - step.excludedMs
      if (open <= 0 || !this.#isConfirmed(step, open)) continue
      counted += open
      step.ms = step.excludedMs
    }
    this.#steps = this.#steps.filter(({ ms }) => ms !== 0)
    return counted
  }

  #isConfirmed({ openCount, wall }: ClockStep, ms: number): boolean {
    const stableMs = this.#config.clock.monotonic() - this.#stableSince
    if (stableMs >= Math.max(CONFIRM_MS, ms / CONFIRM_DIVISOR)) return true
    // Once `maxAgeMs` has passed since the step, the segments before it have expired whatever its size.
    const hasElapsed =
      this.#openedWall - wall >= Math.max(Math.min(SPAN_MS, this.#config.maxAgeMs), ms / CONFIRM_DIVISOR)
    const hasNoSteps = ![...this.#steps, ...this.#newSteps].some(
      step => step.excludedMs !== 0 && step.openCount >= openCount,
    )
    return this.#openCount - openCount >= CONFIRM_RESTARTS && hasElapsed && hasNoSteps
  }

  /** Reports confirmed downtime and restarts the grace period, so that the report precedes any deletion. */
  #reportConfirmed(ms: number): void {
    const { logger, directory, publishEvent, clock, maxAgeMs } = this.#config
    const oldest = this.#config.segments()[0]
    const isOld = oldest?.sealed === true && this.#confirmedAge(oldest) > maxAgeMs
    this.#waitUntil = Math.max(this.#waitUntil, clock.monotonic() + GRACE_MS)
    const message = 'downtime now counts toward segment age'
    if (isOld) logger.info({ directory, closedMs: ms, maxAgeMs }, `${message}, some segments exceed retention.maxAgeMs`)
    else logger.debug({ directory, closedMs: ms }, message)
    if (isOld || ms >= MIN_REPORTED_STEP_MS) publishEvent({ stepMs: ms, whileOpen: false, counted: true })
  }

  // ---- persistence

  #save(): void {
    if (this.#closed) return
    this.#savedAt = this.#config.clock.monotonic()
    const steps = mergeOldest([...this.#steps, ...this.#newSteps])
    const state: ClockState = { wall: this.#config.clock.now(), openCount: this.#openCount, steps }
    this.#writing = this.#writing.then(() => this.#file.write(state)).catch(error => this.#report(error))
  }

  #report(error: unknown): undefined {
    const { logger, directory } = this.#config
    logger.warn({ directory, error }, 'cannot access the clock state file, age-based retention may be delayed')
  }
}

/**
 * If the clock was set back (`ms` is negative), that much unconfirmed downtime was a clock error and must never count.
 */
function excludeDowntime(steps: ClockStep[], ms: number): void {
  let left = Math.max(0, -ms)
  for (const step of steps.toReversed()) {
    const part = Math.min(left, Math.max(0, step.ms - step.excludedMs))
    step.excludedMs += part
    left -= part
  }
}

/** The steps back that no later step forward has undone. */
function standingSetbacks(steps: ClockStep[]): ClockStep[] {
  return steps.filter(
    (step, i) => step.ms <= -MIN_REPORTED_STEP_MS && !steps.slice(i + 1).some(later => canUndo(later.excludedMs, step)),
  )
}

function canUndo(forwardMs: number, setback: ClockStep): boolean {
  return forwardMs + TOLERANCE_MS >= -setback.ms
}

/**
 * Downtime that is as long as an earlier step back may be the correction of that step. It never counts for the segments
 * that were sealed in between: a step that was found at startup is short by the downtime before it, so their error is
 * unknown. Older segments gain the downtime beyond the step, once it is confirmed.
 */
function excludeCorrection(steps: ClockStep[], downtime: ClockStep): void {
  const undone = standingSetbacks(steps).filter(setback => canUndo(downtime.ms, setback))
  const [first] = undone
  if (first === undefined) return
  downtime.excludedMs = downtime.ms
  const restMs = undone.reduce((sum, { ms }) => sum + ms, downtime.ms)
  first.excludedMs -= Math.max(0, restMs)
}

/** Merges the oldest steps down to `MAX_STEPS`. Merging can only make segments appear younger. */
function mergeOldest(steps: ClockStep[]): ClockStep[] {
  const merged = steps.map(step => ({ ...step }))
  while (merged.length > MAX_STEPS) {
    const [first, second] = merged.splice(0, 2) as [ClockStep, ClockStep]
    const ms = Math.max(0, first.ms) + second.ms
    merged.unshift({ ...second, ms, excludedMs: Math.max(0, first.excludedMs) + second.excludedMs })
  }
  return merged
}
