// What the pino section of docs/reference/sinks.md promises. Reports are checked against the world, and excuse nothing.
import { allows } from '../exceptions.js'
import type { Run } from '../run.js'
import { clock, MINUTE, SECOND, since } from '../time.js'
import type { Reply } from '../world/sink.js'
import type { Directory } from './directory.js'
import type { Line } from './line.js'
import type { Plan } from './plan.js'
import type { Process } from './process.js'

export const DAY = 24 * 60 * MINUTE
const REFUSALS = [400, 403, 413, 422]
const MAX_BACKOFF_MS = 10 * SECOND
const ADOPTION_INTERVAL_MS = 10 * SECOND
const COUNT_MS = SECOND

interface Config {
  run: Run
  plan: Plan
  lines: readonly Line[]
  processes: readonly Process[]
  directory: Directory
}

export class Oracles {
  /** When the last outage of the sink or shortage of space ends. */
  healsAt = -Infinity
  /** When a request last had a line that had not been answered yet. */
  progressAt = 0
  readonly #run: Run
  readonly #plan: Plan
  readonly #options: NonNullable<Plan['options']>
  readonly #lines: readonly Line[]
  readonly #processes: readonly Process[]
  readonly #directory: Directory
  /** Enough for a few dozen disk operations, such as opening a log or storing a checkpoint. */
  readonly #diskMs: number
  /** Whether the disk was full, or an fsync has failed. */
  #hasFailedWrites = false
  #syncFailedAt = -Infinity
  #wasKilled = false

  constructor({ run, plan, lines, processes, directory }: Config) {
    this.#run = run
    this.#plan = plan
    this.#options = plan.options ?? {}
    this.#lines = lines
    this.#processes = processes
    this.#directory = directory
    this.#diskMs = 200 + 100 * (plan.diskLatencyMs ?? 0)
  }

  get #isDamaged(): boolean {
    return this.#directory.damagedAt < Infinity
  }

  /** A buffer that has failed can pass to another process, and its writer can take another. */
  get #hadDiskTrouble(): boolean {
    return this.#hasFailedWrites || this.#isDamaged
  }

  /** The lines that the transport must still have. */
  owed(lines = this.#lines): Line[] {
    return lines.filter(line => line.acceptances === 0 && line.excuse(this.#options.maxAgeMs) === undefined)
  }

  // ---- what happens to the processes and the disk

  afterWrite(lines: readonly Line[], tookMs: number): void {
    if (tookMs >= 9 * SECOND) this.#run.alarm('liveness:pino-gives-up-on-a-write')
    const { maxBytes = 256 << 20 } = this.#options
    const { writer } = lines[0]!
    for (const line of lines) line.writtenAt = clock.now
    this.#directory.scan()

    const earlier = this.#lines.findLast(line => line.writer === writer && line.id < lines[0]!.id)
    // If its fsync has failed, the earlier line is on disk while its append still waits for another log.
    const reopenMs = this.#syncFailedAt >= (earlier?.createdAt ?? Infinity) ? this.#diskMs : 0
    const wasStalled = earlier?.hazard === 'pinoStalledFlush' && earlier.storedAt + reopenMs > lines[0]!.createdAt
    const canStall = wasStalled || tookMs >= 5 * SECOND || this.#directory.wasFullLately || this.#isDamaged
    let laterBytes = 0
    for (const line of lines.toReversed()) {
      if (line.storedAt === Infinity) {
        if (line.text.length > maxBytes / 2) line.hazard = 'pinoLongLine'
        else if (tookMs >= 3 * SECOND && laterBytes > maxBytes / 2) line.hazard = 'pinoFullBuffer'
        else if (canStall) line.hazard = 'pinoStalledFlush'
        else this.#run.alarm('safety:flushed-line-not-on-disk', `line ${line.id}`)
      } else if ((wasStalled || tookMs >= 5 * SECOND) && this.#directory.wasFullLately) {
        // Its bytes can belong to a batch that the full disk has cut short.
        line.hazard ??= 'pinoStalledFlush'
      } else if (since(this.#syncFailedAt) <= tookMs && canStall) {
        // Or to one whose fsync has failed, and that cannot be repeated.
        line.hazard ??= 'pinoStalledFlush'
      }
      laterBytes += line.text.length
    }
  }

  onFill(): void {
    this.#hasFailedWrites = true
    this.#doubtCheckpoints(Infinity)
  }

  /** The append that fails is repeated, although its lines can be on disk. */
  onFailedSync(): void {
    this.#hasFailedWrites = true
    this.#syncFailedAt = clock.now
    this.healsAt = Math.max(this.healsAt, clock.now)
    for (const line of this.#lines) if (!line.isAnswered) line.copies *= 2
    this.#doubtCheckpoints(2)
  }

  onKill(): void {
    this.#wasKilled = true
    this.#doubtCheckpoints(2)
  }

  #doubtCheckpoints(factor: number): void {
    for (const line of this.#lines) if (since(line.answeredAt) < SECOND + this.#diskMs) line.copies *= factor
  }

  // ---- requests

  onRequest(lines: readonly Line[]): void {
    const { maxAgeMs = Infinity, chunkMaxEntries = Infinity } = this.#options
    if (lines.length > chunkMaxEntries) this.#run.alarm('safety:request-too-large')
    if (lines.some(line => !line.isAnswered)) this.progressAt = clock.now

    for (const line of lines) {
      const { id } = line
      const ageMs = since(Math.min(line.writtenAt, line.storedAt))
      if (ageMs > maxAgeMs + SECOND) this.#run.alarm('safety:expired-line-sent', `line ${id}`)
      if (!line.isAnswered && line.overtakenAt < Infinity && !this.#hadDiskTrouble)
        this.#run.alarm('safety:out-of-order', `line ${id}`)

      // A corrupt checkpoint makes a process send a log again, and so doubles its refused lines.
      const copies = this.#isDamaged ? line.copies * 2 ** this.#processes.length : line.copies
      if (line.acceptances > 0 && !allows('pinoRepeat', line.acceptances < copies))
        this.#run.alarm('work:line-repeated', `line ${id}`)
    }
  }

  onReply(sender: Process, lines: readonly Line[], { status, isStored }: Reply): void {
    if (status === 200 || isStored) for (const line of lines) line.hasArrived = true
    if (sender.hasEnded) return

    const isRefused = REFUSALS.includes(status)
    if (lines.some(line => !line.isAnswered)) this.progressAt = clock.now
    if (lines.some(line => !line.isAnswered && line.writer === sender) && status !== 0)
      sender.failures = status === 200 || isRefused ? 0 : sender.failures + 1
    const mustReport = sender.failures > 4 && sender.endingAt === Infinity && this.#options.maxAgeMs === undefined
    if (
      mustReport &&
      this.#options.maxBytes === undefined &&
      !this.#hadDiskTrouble &&
      !sender.hasReported(/cannot send/)
    )
      this.#run.alarm('health:outage-not-reported')
    if (status !== 200 && !(isRefused && lines.length === 1)) return

    for (const line of lines) {
      if (!line.isAnswered) this.#markOvertaken(line)
      line.answeredAt = clock.now
      if (this.#directory.wasFullLately) line.copies = Infinity
      if (isRefused) this.#onRefusal(line, sender)
      else line.acceptances++
    }
  }

  #markOvertaken({ id, writer }: Line): void {
    for (let earlier = id - 1; earlier >= 0; earlier--) {
      const line = this.#lines[earlier]!
      if (line.writer !== writer) continue
      if (line.isAnswered || line.overtakenAt < Infinity) return
      line.overtakenAt = clock.now
    }
  }

  /** The first refusal can be the one that moves the line, and a pass can follow at once. Then the pauses double. */
  #onRefusal(line: Line, sender: Process): void {
    const earlier = line.refusals.filter(refusal => refusal.sender === sender)
    line.refusals.push({ at: clock.now, sender })
    if (this.#directory.wasFullLately) line.hazard = 'pinoFullBuffer'
    if (earlier.length < 2 || line.copies > 1 || this.#isDamaged) return

    const pauseMs = Math.min(SECOND * 2 ** (earlier.length - 2), DAY)
    if (since(earlier.at(-1)!.at) < pauseMs - 1) this.#run.alarm('work:pass-too-early', `line ${line.id}`)
  }

  // ---- liveness

  /** In a healthy world, new lines wait only for the linger, and those that a process has left only for an adoption. */
  checkProgress(): void {
    const running = this.#processes.filter(process => !process.hasEnded)
    if (running.length === 0 || this.#isDamaged) return
    const calmAt = this.healsAt + (this.#hasFailedWrites ? 2 : 1) * (MAX_BACKOFF_MS + 2 * SECOND)
    const lastEnd = Math.max(
      ...this.#processes.map(({ startedAt, endingAt, hasEnded }) => (hasEnded ? endingAt : startedAt)),
    )
    const waitMs = (this.#options.lingerMs ?? 250) + (this.#plan.sinkLatencyMs ?? 1) + 2 * this.#diskMs

    for (const line of this.owed().filter(({ isAnswered }) => !isAnswered)) {
      const isLeft = line.writer.hasEnded || this.#hasFailedWrites
      const adoptionMs = 2 * ADOPTION_INTERVAL_MS + this.passMs + waitMs
      const idleMs = since(calmAt, this.progressAt, line.storedAt, isLeft ? lastEnd : 0)
      if (idleMs > (isLeft ? adoptionMs : waitMs))
        this.#run.alarm(isLeft ? 'liveness:not-adopted' : 'liveness:new-lines-wait', `line ${line.id}`)
    }
  }

  /** Enough for one pass over every log of refused lines. */
  get passMs(): number {
    const refused = this.#lines.filter(line => line.refusals.length > 0 && line.acceptances < line.copies)
    const copies = refused.reduce((sum, line) => sum + Math.min(line.copies, 4), 0)
    const lineMs = 3 * (this.#plan.sinkLatencyMs ?? 1) + 10 * (this.#plan.diskLatencyMs ?? 0)
    return copies * lineMs + 4 * this.#diskMs * this.#directory.buffers().length
  }

  /** `sender` has been the only process, in a healthy world. No pause exceeds a day, or the time before it by much. */
  checkPasses(sender: Process): void {
    if (this.#isDamaged) return
    const slackMs = 2 * ADOPTION_INTERVAL_MS + 2 * this.passMs
    for (const line of this.owed().filter(({ refusals }) => refusals.length > 0)) {
      const times = line.refusals.filter(refusal => refusal.sender === sender).map(({ at }) => at)
      if (times.length === 0) this.#run.alarm('liveness:no-pass-at-start', `line ${line.id}`)

      const isLate = (at: number, i: number) =>
        (times[i + 1] ?? clock.now) - at > Math.min(at - sender.startedAt, DAY) + slackMs
      if (times.some(isLate)) this.#run.alarm('liveness:pass-too-late', `line ${line.id}`)
    }
  }

  // ---- exits

  afterExit(exited: Process): void {
    const tookMs = since(exited.endingAt)
    const timeoutMs = Math.min(this.#options.exitTimeoutMs ?? SECOND, 8 * SECOND)
    if (tookMs >= 9 * SECOND) this.#run.alarm('liveness:pino-gives-up-at-exit', `${tookMs} ms`)
    if (tookMs >= 8.6 * SECOND) this.#doubtCheckpoints(2)
    this.#directory.scan()

    const own = this.#lines.filter(line => line.writer === exited)
    const newest = own.at(-1)
    const canStore = !this.#directory.wasFullLately && !this.#isDamaged && this.#syncFailedAt < exited.endingAt
    if (canStore && newest?.storedAt === Infinity && newest.hazard !== 'pinoLongLine')
      this.#run.alarm('safety:newest-lines-dropped-at-exit')
    // A line that has waited in memory is as safe as any other once it is stored.
    const stalled = own.filter(line => line.hazard === 'pinoStalledFlush')
    for (const line of stalled) if (canStore && line.storedAt < Infinity) line.hazard = undefined
    if (this.#hadDiskTrouble) return

    const hasUnsent = this.owed(own).some(line => !line.isAnswered)
    if (hasUnsent && tookMs < timeoutMs - 1) this.#run.alarm('liveness:exit-gives-up-early', `${tookMs} ms`)
    if (tookMs < timeoutMs - 1) this.#checkPassAtStart(exited)
    if (hasUnsent && exited.failures > 0 && !exited.hasReported(/unsent lines remain.*\): (?!Not accepted)/))
      this.#run.alarm('health:exit-gives-no-reason')
    if ((this.#plan.diskLatencyMs ?? 0) > 5) return

    if (tookMs > timeoutMs + 2 * SECOND) this.#run.alarm('liveness:slow-exit', `${tookMs} ms`)
    const hasHurried = this.progressAt >= exited.endingAt || exited.endingAt < this.healsAt + 2 * SECOND
    if (hasUnsent && timeoutMs >= SECOND && !hasHurried) this.#run.alarm('liveness:exit-sends-nothing')
    this.#checkRemaining(exited, own, tookMs >= timeoutMs + COUNT_MS - 1)
  }

  /** A process that has been alone in a healthy world, and had time to spare, has tried every refused line, unless one was refused during its exit. */
  #checkPassAtStart(exited: Process): void {
    const wasAlone = this.#processes.every(other => other === exited || other.endingAt < exited.startedAt - 9 * SECOND)
    if (!wasAlone || this.healsAt > exited.startedAt) return
    if (this.#lines.some(({ refusals }) => refusals.length > 1 && refusals.at(-1)!.at >= exited.endingAt)) return
    const untried = this.owed().find(line => line.answeredAt < exited.startedAt)
    if (untried !== undefined) this.#run.alarm('liveness:exit-before-pass', `line ${untried.id}`)
  }

  /** An exit counts every buffer that no other process has open. */
  #checkRemaining(exited: Process, own: readonly Line[], ranOutOfTime: boolean): void {
    const isLast = this.#processes.every(process => process.hasEnded)
    const owed = this.owed(isLast && !allows('pinoSlowCount', ranOutOfTime) ? this.#lines : own)
    const moved = owed.filter(line => line.copies === 1 && since(line.refusals[0]?.at ?? Infinity) > 3 * SECOND)
    const atMost = this.#lines.reduce((sum, line) => sum + Math.max(0, line.copies - line.acceptances), 0)

    const reported = exited.count(/lines remain/)
    if (reported < owed.length || reported > atMost)
      this.#run.alarm('health:wrong-count-at-exit', `${reported} instead of ${owed.length} to ${atMost}`)
    if (exited.count(/refused lines remain/) < moved.length) this.#run.alarm('health:refused-lines-not-counted')
  }

  /** After the last of a series of jobs that log one good line each. Two buffers have had a refused line before them. */
  checkJob(line: Line, exitMs: number): void {
    const timeoutMs = Math.min(this.#options.exitTimeoutMs ?? SECOND, 8 * SECOND)
    if (this.#isDamaged || (this.#plan.diskLatencyMs ?? 0) > 5 || (line.hasArrived && exitMs < timeoutMs)) return
    // The world mends the sink only until the owed lines have arrived. Others can have stayed, and fill a job's pass.
    const tried = this.#lines.filter(({ refusals }) => since(refusals.at(-1)?.at ?? 0) <= exitMs)
    if (line.hasArrived && this.#hasFailedWrites && this.owed(tried).length < tried.length) return
    if (allows('pinoShortExit', timeoutMs / (this.#plan.sinkLatencyMs ?? 1) < 12)) return
    this.#run.alarm(line.hasArrived ? 'liveness:short-jobs-wait' : 'liveness:short-jobs-blocked', `line ${line.id}`)
  }

  // ---- the end

  /** After the sink has accepted everything, and a process has had time to send it. */
  checkDelivery(): void {
    const missing = this.#lines.filter(line => !line.hasArrived)
    for (const line of missing) {
      const excuse = line.excuse(this.#options.maxAgeMs)
      if (excuse === undefined || !allows(excuse, true)) this.#run.alarm('safety:line-lost', `line ${line.id}`)
    }

    const count = (problem: RegExp) => this.#processes.reduce((sum, process) => sum + process.count(problem), 0)
    const reported = count(/skipped|dropped|lost/)
    const mayBeLost = this.#lines.some(line => line.excuse(this.#options.maxAgeMs) !== undefined)
    if (reported > 0 && !mayBeLost && !this.#hadDiskTrouble) this.#run.alarm('health:false-report-of-loss')
    if (this.#processes.at(-1)!.hasReported(/remain/) && !allows('pinoUnreadableEnd', this.#isDamaged))
      this.#run.alarm('liveness:lines-remain')

    // A crash can come between a loss and its report.
    if (this.#wasKilled || reported >= missing.length) return
    const hasNamedDamage = this.#processes.some(process => process.hasReported(/corrupt|left aside|cannot open|EIO/))
    if (!this.#isDamaged || !hasNamedDamage)
      this.#run.alarm('health:losses-not-counted', `${reported} of ${missing.length}`)
  }

  checkWork({ peak, requests, failedMs }: { peak: number; requests: number; failedMs: number }): void {
    // "at most twice as many buffers as processes that have run at once", and those that are left aside
    const troubles = this.#plan.steps.filter(({ kind }) => ['damage', 'fill', 'failSync'].includes(kind)).length
    const buffers = this.#directory.buffers().length
    if (buffers > 2 * peak + 2 * troubles) this.#run.alarm('work:buffers', `${buffers}`)

    // Halving takes two requests for each line that is refused alone. An outage takes one per backoff and log.
    const answers = this.#lines.reduce((sum, line) => sum + line.acceptances + line.refusals.length, 0)
    if (requests > 50 * this.#processes.length + 3 * answers + (4 * peak * failedMs) / SECOND)
      this.#run.alarm('work:requests', `${requests}`)
  }
}
