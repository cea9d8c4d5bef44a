// How `walrus-wal info` gets the writer's health(). The request names the writer in the last control record, and the
// response is the block that a file log keeps in its watermark file. NATS stores neither.

import type { Msg, NatsConnection } from '@nats-io/nats-core'
import { decodeReport, encodeReport, HEALTH_BLOCK, type WriterReport } from '../../codec/metadata/health-block.js'
import type { WalBase } from '../../common/types/log.js'
import type { Problem, WriterInfo } from '../../common/types/reports.js'
import { describeHealth } from '../../file-backend/describe-health.js'
import { systemClock } from '../../util/clock.js'
import { bestEffort } from '../../util/promises.js'
import { monotonic, sleep } from '../../util/timers.js'
import type { WriterAnswer } from '../admin/writer-answer.js'
import { isInbox } from './claim.js'
import type { ControlRecord } from './control.js'
import { isPermissionDenied, isRetryable } from './errors.js'
import type { FrameSource } from './frame-source.js'
import type { LogStream } from './log-stream.js'

/** The default of `reconnectGraceMs`. A writer that is silent for longer is replaced, if it has a standby. */
const WAIT_MS = 5000
const RETRY_MS = 250

/**
 * Answers until the log closes. Unlike a liveness check, the request is also answered after a failure, to give its cause.
 * `opened` returns undefined until the open has completed.
 */
export async function answerHealthRequests(
  { session, subjects }: LogStream,
  writerId: string,
  opened: () => WalBase<unknown> | undefined,
): Promise<void> {
  async function answer(request: Msg): Promise<void> {
    const wal = opened()
    if (wal === undefined || request.string() !== writerId) return
    if (!request.reply || !isInbox(request.reply, session.apiPrefix)) return
    const report = reportOf(wal)
    if (report !== undefined) request.respond(encodeReport(report, responseBytes(session.connection)))
  }

  // Monitoring must not keep a log from opening.
  await session
    .subscribe(subjects.health, request => void bestEffort(answer(request)))
    .catch(error => {
      if (!isPermissionDenied(error)) throw error
    })
}

/** Whole pages, within the server's limit for a message. */
function responseBytes({ info }: NatsConnection): number {
  const { pageBytes, maxBytes } = HEALTH_BLOCK
  const pages = Math.floor(Math.min(maxBytes, info?.max_payload ?? 0) / pageBytes)
  return Math.max(1, pages) * pageBytes
}

function reportOf(wal: WalBase<unknown>): WriterReport | undefined {
  const at = systemClock.now()
  const health = describeHealth(wal).current()?.health
  if (health === undefined) return undefined
  // A problem that does not know when it began gets the time of its first report, which here is only that of the request.
  const problems = health.problems.map(({ since = at, ...problem }) => (since < at ? { ...problem, since } : problem))
  // A consumer that is idle here may be running on another host.
  const consumers = health.consumers.filter(({ state }) => state !== 'idle')
  return { ...health, at, omitted: 0, problems, consumers }
}

/**
 * Asks for the writer's health() until it answers, closes the log, or has been silent for WAIT_MS. The follower that owns
 * `frames` learns of a takeover meanwhile, so the next request goes to the successor.
 *
 * The state is never 'crashed', because NATS cannot tell a writer that has exited from one that is reconnecting.
 */
export async function askWriter(frames: FrameSource): Promise<WriterAnswer> {
  const { stream } = frames
  const deadline = monotonic() + WAIT_MS
  for (;;) {
    const { isClosed, writer } = frames.state.control
    if (isClosed) return { writer: { state: 'closed' } }
    const unknown = { state: 'unknown' as const, ...processOf(writer) }
    const isLastAttempt = monotonic() >= deadline

    try {
      const report = await requestReport(stream, writer.id)
      if (report !== undefined) return { writer: { ...unknown, state: report.status as WriterInfo['state'] }, report }
    } catch (error) {
      if (isPermissionDenied(error)) return { writer: unknown, problem: deniedProblem(stream) }
      if (!isRetryable(error)) throw error
    }
    if (isLastAttempt) return { writer: unknown, problem: SILENT }
    await sleep(RETRY_MS, undefined, { signal: stream.session.signal })
  }
}

async function requestReport({ session, subjects }: LogStream, writerId: string): Promise<WriterReport | undefined> {
  const { data } = await session.connection.request(subjects.health, writerId, { timeout: session.requestTimeoutMs })
  const report = decodeReport(Buffer.from(data))
  // The report is current, whatever the clock of the writer's host says.
  return report && { ...report, at: systemClock.now() }
}

function processOf({ description }: ControlRecord['writer']): Pick<WriterInfo, 'pid' | 'host'> {
  const [, pid, host] = /^process (\d+) on (.*)$/.exec(description) ?? []
  return host === undefined ? {} : { pid: Number(pid), host }
}

const SILENT: Problem = {
  kind: 'silent',
  message: `The writer has not answered for ${WAIT_MS / 1000} s. It has exited, hangs, is still starting, or is cut off from NATS.`,
}

function deniedProblem({ subjects }: LogStream): Problem {
  const message = `The writer's health is unknown, because this NATS user may not publish to ${subjects.health}.`
  return { kind: 'other', message }
}
