import type { StreamInfo } from '@nats-io/jetstream'
import { logSeed } from '../codec/record/checksum.js'
import { WalError } from '../core/errors.js'
import type { ControlRecord } from './control.js'
import { streamNotFound } from './errors.js'
import { type Frame, type LogEnd, parseFrame } from './frame.js'
import type { LogStream } from './log-stream.js'
import { fromParkedRecord, type ParkedRecord } from './parked-record.js'
import { existingSubjects, PARKED_KEY } from './settings.js'

/** The state of a log according to the stream's leader. */
export interface StoredState {
  readonly control: ControlRecord
  /** The latest control record in the stream. `control` is newer if it is parked. */
  readonly published: ControlRecord
  /** The messages of `published`. */
  readonly controlRange: { readonly firstSeq: number; readonly lastSeq: number }
  readonly lastSeq: number
  readonly end: LogEnd
  /** The stream ends with an incomplete batch, which is not part of the log. */
  readonly isTorn: boolean
  /** `control` is stored only in the stream's metadata. */
  readonly isParked: boolean
  /** Set while the stream accepts messages only on this subject. */
  readonly parkedSubject: string | undefined
}

/** Each direct get reaches a random replica, so this many attempts almost certainly reach all of them. */
export const REPLICA_ATTEMPTS = 16

/**
 * Reads the latest control record and the last frame.
 *
 * @returns Undefined if the stream has never been written.
 * @throws WAL_CORRUPT if either is missing.
 */
export async function readState(
  stream: LogStream,
  info: StreamInfo,
  isRetry = false,
): Promise<StoredState | undefined> {
  if (info.state.last_seq === 0) return undefined
  try {
    return await readStateAt(stream, info)
  } catch (error) {
    if ((error as WalError).code !== 'WAL_CORRUPT') throw error
    const { state, config } = await stream.info()
    // A stream that was deleted and created again can have other subjects.
    const { session, subjects } = stream
    if (existingSubjects(session.logName, config).control !== subjects.control) throw streamNotFound(session.name)
    const isSameRange = state.last_seq === info.state.last_seq && state.messages === info.state.messages
    if (!isSameRange || config.metadata?.[PARKED_KEY] !== info.config.metadata?.[PARKED_KEY])
      throw new Error('The stream was purged during the read')
    if (isRetry) throw error
    // The server also reports a failed read as "no message found", so one such response does not prove a loss.
    return readState(stream, info, true)
  }
}

async function readStateAt(stream: LogStream, { state, config }: StreamInfo): Promise<StoredState> {
  const { control, controlRange } = await readControl(stream)
  const parkedJson = config.metadata?.[PARKED_KEY]
  const parked: ParkedRecord | undefined = parkedJson === undefined ? undefined : JSON.parse(parkedJson)
  const lastSeq = Math.max(state.last_seq, controlRange.lastSeq)
  let seq = lastSeq
  let lastFrame: Frame | undefined
  while (lastFrame === undefined && seq > Math.max(controlRange.lastSeq, parked?.lastSeq ?? 0)) {
    const frame = await readFrameAt(stream, seq, logSeed(control.logId), control.epochs.at(-1)!.id)
    if (frame.hasMore) seq -= frame.part + 1
    else if (frame.isControl) throw new Error('The stream leader returned an outdated control record')
    else lastFrame = frame
  }
  const isParked = parked !== undefined && lastFrame === undefined && parked.lastSeq >= controlRange.lastSeq
  const current = isParked ? fromParkedRecord(parked, control) : control
  return {
    control: current,
    published: control,
    controlRange,
    lastSeq,
    end: lastFrame?.end ?? current.end,
    isTorn: seq < lastSeq,
    isParked,
    parkedSubject: parked && config.subjects[0],
  }
}

async function readControl(stream: LogStream): Promise<Pick<StoredState, 'control' | 'controlRange'>> {
  const message = await stream.getFromLeader({ last_by_subj: stream.subjects.control })
  let last = message && parseFrame(message, 0)
  // An incomplete record refers to its predecessor.
  if (last?.hasMore) last = await readFrameAt(stream, last.firstIndex, 0)
  if (!last?.isControl) throw corruptStream(stream, 'its control record is missing or fails its checksum')
  const firstSeq = last.seq - last.count + 1
  const parts = await Promise.all(
    Array.from({ length: last.count - 1 }, (_, i) => readFrameAt(stream, firstSeq + i, 0)),
  )
  const control = JSON.parse(Buffer.concat([...parts, last].map(frame => frame.body)).toString())
  return { control, controlRange: { firstSeq, lastSeq: last.seq } }
}

/**
 * Reads from the leader, and from the other replicas if the leader has lost the message. Their frame must be of the
 * epoch `epochId`, because a mirror keeps the old history after a restore.
 */
async function readFrameAt(stream: LogStream, seq: number, seed: number, epochId?: string): Promise<Frame> {
  for (let attempt = 0; attempt <= REPLICA_ATTEMPTS; attempt++) {
    const message = await (attempt === 0 ? stream.getFromLeader({ seq }) : stream.getNext(seq, 'direct'))
    const frame = message?.seq === seq ? parseFrame(message, seed) : undefined
    if (frame !== undefined && (attempt === 0 || frame.epochId === epochId)) return frame
    if (attempt === 0 && seq < (await stream.info()).state.first_seq) break
  }
  throw corruptStream(stream, `message ${seq} is missing or fails its checksum`)
}

function corruptStream({ session }: LogStream, problem: string): WalError {
  const message = `Cannot find the end of ${session.name}: ${problem}. Restore a backup into a new log with copyWal().`
  return new WalError('WAL_CORRUPT', message, { kind: 'corrupt' })
}
