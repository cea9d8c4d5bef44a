// What the pino section of docs/reference/sinks.md promises.
import { allows } from '../exceptions.js'
import type { Run } from '../run.js'
import { SECOND } from '../time.js'
import type { Plan, Step } from './plan.js'
import type { Line, Process } from './process.js'

interface History {
  plan: Plan
  lines: readonly Line[]
  processes: readonly Process[]
  /** The most processes that ran at once. */
  peak: number
  buffers: number
  requests: number
  seconds: number
}

/** A process that logs one good line and exits. */
export interface Job {
  line: Line
  exitMs: number
}

const count = (plan: Plan, ...kinds: Step['kind'][]) => plan.steps.filter(({ kind }) => kinds.includes(kind)).length
const outages = (plan: Plan, kind: string) =>
  plan.steps.filter(step => step.kind === 'outage' && step.fault.kind === kind).length

/** After an exit that has taken `tookMs`. */
export function checkExit(run: Run, plan: Plan, lines: readonly Line[], exited: Process, tookMs: number): void {
  if (tookMs >= 9 * SECOND) run.alarm('liveness:pino-gives-up-at-exit', `${tookMs} ms`)
  const allowedMs = (plan.options?.exitTimeoutMs ?? SECOND) + 2 * SECOND
  const isDiskFast = count(plan, 'fill', 'damage') === 0 && (plan.diskLatencyMs ?? 0) <= 5
  if (tookMs > allowedMs && isDiskFast) run.alarm('liveness:slow-exit', `${tookMs} ms`)

  // A buffer that has failed can pass to another process, which then answers for it.
  if (count(plan, 'fill', 'damage') > 0) return
  if (exited.hasReported(/dropped at exit/)) run.alarm('safety:newest-lines-dropped-at-exit')

  const unsent = lines.find(line => line.writer === exited && line.arrivals === 0)
  if (unsent !== undefined && !exited.hasReported(/remain|skipped|dropped/))
    run.alarm('health:silent-exit', `line ${unsent.id}`)
}

/** After a series of short jobs in a healed world, which have found one refused line in each of two buffers. */
export function checkJobs(run: Run, plan: Plan, jobs: readonly Job[]): void {
  const { exitTimeoutMs = SECOND } = plan.options ?? {}
  const requests = exitTimeoutMs / (plan.sinkLatencyMs ?? 1)
  const isDiskFast = count(plan, 'damage') === 0 && (plan.diskLatencyMs ?? 0) <= 5
  if (allows('pinoShortExit', requests < 6) || !isDiskFast) return

  const { line, exitMs } = jobs.at(-1)!
  if (line.arrivals === 0) run.alarm('liveness:short-jobs-blocked', `line ${line.id}`)
  else if (exitMs >= Math.min(exitTimeoutMs, 8 * SECOND)) run.alarm('liveness:short-jobs-wait', `${exitMs} ms`)
}

/** After the world has healed and one process has had time to send everything. */
export function checkDelivery(run: Run, history: History): void {
  const { plan, lines, processes } = history
  const missing = lines.filter(line => line.isFlushed && line.arrivals === 0)
  const hasReported = (problem: RegExp) => processes.some(each => each.hasReported(problem))
  // A crash can come between a loss and its report.
  const isAdmitted = (problem: RegExp) => hasReported(problem) || count(plan, 'crash', 'kill') > 0

  const { maxBytes, maxAgeMs } = plan.options ?? {}
  const canFill = maxBytes !== undefined || count(plan, 'fill') > 0
  const last = processes.at(-1)!
  const hasUnreadableEnd = allows(
    'pinoUnreadableEnd',
    last.hasReported(/forwarding stopped.*EIO/) && last.hasReported(/remain/),
  )
  const mayLoseAny =
    hasUnreadableEnd ||
    allows('pinoFullBuffer', canFill && isAdmitted(/oldest lines dropped/)) ||
    allows(
      'pinoDamage',
      count(plan, 'damage') > 0 && hasReported(/corrupt l(ines|ast write)|left aside|cannot open/),
    ) ||
    allows('pinoMaxAge', maxAgeMs !== undefined && hasReported(/undelivered lines skipped/))

  const lost = missing.find(line => !line.hasEvidence)
  if (lost !== undefined && !mayLoseAny) run.alarm('safety:line-lost-without-evidence', `line ${lost.id}`)

  // "A sink that refuses everything costs no line"
  const refusesSome = plan.traits?.some(({ kind }) => kind === 'poison' || kind === 'age')
  const maySkip = refusesSome || allows('pinoUnsteadySink', outages(plan, 'refuse') > 1)
  if (missing.length > 0 && !mayLoseAny && !maySkip) run.alarm('safety:good-line-skipped', `line ${missing[0]!.id}`)

  if (count(plan, 'crash', 'kill', 'damage') === 0) {
    const reports = processes.flatMap(each => each.reports)
    const reported = reports.reduce((sum, text) => sum + Number(/(?:skipped|dropped) \((\d+)/.exec(text)?.[1] ?? 0), 0)
    if (reported < missing.length) run.alarm('health:losses-not-counted', `${reported} of ${missing.length}`)
  }

  if (last.hasReported(/remain/) && !hasUnreadableEnd) run.alarm('liveness:lines-remain', last.reports.at(-1))
}

export function checkWork(run: Run, { plan, lines, processes, peak, buffers, requests, seconds }: History): void {
  // "at most twice as many buffers as processes that have run at once", and those that are left aside
  if (buffers > 2 * peak + count(plan, 'damage') + 2 * count(plan, 'fill')) run.alarm('work:buffers', `${buffers}`)

  // Each end of a process can repeat what was in flight or sent ahead, and each lost checkpoint everything.
  const repeated = lines.find(line => line.arrivals > processes.length + count(plan, 'damage', 'fill') + seconds / 30)
  if (repeated !== undefined) run.alarm('work:line-repeated', `line ${repeated.id}, ${repeated.arrivals} times`)

  // A buffer whose lines are all refused makes about ten requests per backoff of 10 s.
  if (requests > 100 * processes.length + 6 * lines.length + 5 * peak * seconds)
    run.alarm('work:requests', `${requests}`)

  for (const { reports } of processes) {
    if (reports.length > 20 + seconds / 10) run.alarm('work:reports', `${reports.length}`)
    if (reports.some(report => report.includes('different origins'))) run.alarm('health:false-report-of-origins')
  }
}
