import { logSeed } from '../codec/record/checksum.js'
import { WalError } from '../core/errors.js'
import type { StreamApi, StreamInfo } from './api.js'
import { type ControlState, decodeControl } from './control.js'
import { type Frame, readFrame } from './frame.js'
import type { LogNames } from './subjects.js'

/** What a stream tells of the log in it. */
export interface StoredState {
  /** The last message that was looked at. */
  tip: number
  /** The index behind the last entry. */
  next: number
  control: ControlState
  lastTerm: number
  /** The greatest timestamp so far. */
  maxTimestamp: number
}

/**
 * Reads where the log stands, in two questions to the leader: its newest control and its last message. Undefined: nothing was ever written
 * there. Rejects with WAL_CORRUPT where the stream holds something else, or its last message is gone.
 */
export async function readState(
  api: StreamApi,
  names: LogNames,
  { state }: StreamInfo,
): Promise<StoredState | undefined> {
  const control = await readControl(api, names)
  if (control === undefined) {
    if (state.last_seq === 0) return undefined
    throw damaged(names, `it has ${state.last_seq} messages and none that says what the log is`)
  }
  if (control.seq >= state.last_seq) return stateAt(control.seq, control.next, control)
  return behind(names, control, await lastFrame(api, names, { seq: state.last_seq, seed: logSeed(control.logId) }))
}

/** What the log is, as the leader has it; undefined: nobody has said so. */
export async function readControl(api: StreamApi, names: LogNames): Promise<ControlState | undefined> {
  const stored = await api.leaderGet({ last_by_subj: names.controls })
  if (stored === undefined) return undefined
  const frame = readFrame(stored.seq, stored.data, 0)
  if (frame === undefined) throw damaged(names, `message ${stored.seq}, which says what the log is, is not whole`)
  return decodeControl(frame)
}

function stateAt(tip: number, next: number, control: ControlState): StoredState {
  return { tip, next, control, lastTerm: control.lastTerm, maxTimestamp: control.maxBefore }
}

function behind(names: LogNames, control: ControlState, frame: Frame): StoredState {
  if (frame.isControl) throw damaged(names, `message ${frame.seq} was not the last control`)
  let maxTimestamp = frame.maxBefore
  for (let index = frame.firstIndex; index <= frame.lastIndex; index++)
    maxTimestamp = Math.max(maxTimestamp, frame.timestampOf(index))
  return { tip: frame.seq, next: frame.lastIndex + 1, control, lastTerm: frame.lastTerm, maxTimestamp }
}

/** The leader may have lost what another replica has. */
async function lastFrame(
  api: StreamApi,
  names: LogNames,
  { seq, seed }: { seq: number; seed: number },
): Promise<Frame> {
  for (let asked = 0; asked < 10; asked++) {
    const message = asked === 0 ? await api.leaderGet({ seq }) : await api.directGet(seq)
    const frame = message && readFrame(seq, message.data, seed)
    if (frame !== undefined) return frame
  }
  throw damaged(names, `its last message, ${seq}, is in no replica, or not whole: the next index is unknown`)
}

function damaged({ name, stream }: LogNames, what: string): WalError {
  const message = `The stream ${stream} of ${name} holds no whole log: ${what}. Restore it from a copy with copyWal() into a log of another name.`
  return new WalError('WAL_CORRUPT', message, { kind: 'corrupt' })
}
