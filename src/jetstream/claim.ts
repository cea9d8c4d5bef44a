import { randomBytes } from 'node:crypto'
import type { NatsConnection } from '@nats-io/nats-core'
import { WalError } from '../core/errors.js'
import type { StreamApi, StreamInfo } from './api.js'
import { type ControlState, encodeControl, epochsFrom, withEpoch } from './control.js'
import { codeOf, engineFailure, isFinal, isNoRoom, isUnheard, STREAM_NOT_FOUND, WRONG_LAST_SEQUENCE } from './errors.js'
import { withRoom } from './room.js'
import { readState, type StoredState } from './stored-state.js'
import type { LogNames } from './subjects.js'

export interface ClaimConfig {
  connection: NatsConnection
  api: StreamApi
  names: LogNames
  encoding: string
  startIndex: number
  /** False: a writer that is alive keeps the log. */
  takeOver: boolean
  /** Of this writer, for messages. */
  writer: string
  /** Answers, from just before the claim on, whoever asks whether the log has a writer. */
  alive: { start(): void; stop(): void }
  deadlineMs: number
  sleep: (ms: number) => Promise<unknown>
  monotonic: () => number
}

/** The log, claimed. */
export interface Claim {
  control: ControlState
  /** The writer before has left in order, or there was none. */
  clean: boolean
}

/** How long a writer that has a connection is given to say that it is alive. */
const ALIVE_MS = 2000

/**
 * Makes this writer the log's one: its claim is a message, and every message names the one before it, so what the writer before sends from
 * then on is refused. Whoever loses a race looks again and claims after the winner.
 */
export async function claim(config: ClaimConfig, first: StreamInfo): Promise<Claim> {
  const { api, names, deadlineMs, monotonic, sleep } = config
  const until = monotonic() + deadlineMs
  const id = randomBytes(8).toString('hex')
  for (let info: StreamInfo | undefined = first; ; info = undefined) {
    try {
      const claimed = await attempt(config, info ?? (await api.info()), id)
      if (claimed !== undefined) return claimed
    } catch (error) {
      const isOver =
        error instanceof WalError || isFinal(error) || codeOf(error) === STREAM_NOT_FOUND || monotonic() > until
      if (isOver) throw engineFailure(names.name, 'opening', error)
      await sleep(100)
    }
  }
}

/** Undefined: somebody else was faster. */
async function attempt(config: ClaimConfig, info: StreamInfo, id: string): Promise<Claim | undefined> {
  const { api, names, encoding } = config
  const state = await readState(api, names, info)
  // An earlier attempt, of which no answer came.
  if (state?.control.epochs.at(-1)?.id === id) return { control: state.control, clean: false }
  if (state !== undefined && state.control.encoding !== encoding)
    throw otherEncoding(names, state.control.encoding, encoding)
  if (state !== undefined && !config.takeOver && !state.control.closed) await refuseWhileAlive(config, state.control)
  const expected = state?.tip ?? 0
  const next = claimed(config, state, id)
  config.alive.start()
  try {
    const seq = await publishClaim(api, names, { bytes: encodeControl(next), expected })
    return { control: { ...next, seq }, clean: state === undefined || state.control.closed }
  } catch (error) {
    config.alive.stop()
    if (codeOf(error) === WRONG_LAST_SEQUENCE) return undefined
    throw error
  }
}

/** A full stream has to be opened before anybody can make room in it. */
async function publishClaim(
  api: StreamApi,
  { controls }: LogNames,
  { bytes, expected }: { bytes: Buffer; expected: number },
): Promise<number> {
  try {
    return await api.publish(controls, bytes, expected)
  } catch (error) {
    if (!isNoRoom(error)) throw error
    return await withRoom(api, () => api.publish(controls, bytes, expected))
  }
}

function claimed(
  { encoding, startIndex, writer }: ClaimConfig,
  state: StoredState | undefined,
  id: string,
): ControlState {
  if (state === undefined) {
    const place = {
      seq: 0,
      firstIndex: startIndex,
      next: startIndex,
      base: 0,
      cuts: [],
      lastTerm: 0,
      maxBefore: Number.NEGATIVE_INFINITY,
    }
    return {
      logId: randomBytes(16).toString('hex'),
      encoding,
      ...place,
      epochs: withEpoch([], startIndex, id),
      closed: false,
      writer,
    }
  }
  const { control, next, lastTerm, maxTimestamp: maxBefore } = state
  const epochs = epochsFrom(withEpoch(control.epochs, next, id), control.firstIndex)
  return { ...control, next, lastTerm, maxBefore, epochs, closed: false, writer }
}

async function refuseWhileAlive({ connection, names }: ClaimConfig, { writer }: ControlState): Promise<void> {
  try {
    await connection.request(names.writer, '', { timeout: ALIVE_MS })
  } catch (error) {
    // Nobody listens. A writer that does, and is too busy to answer, is alive.
    if (isUnheard(error)) return
    if (isFinal(error)) throw error
  }
  const message = `${names.name} has a writer that is alive (${writer}), and takeOver is false. Close that one first, or take it over.`
  throw new WalError('WAL_LOCKED', message)
}

function otherEncoding({ name }: LogNames, stored: string, given: string): WalError {
  const message = `The log in ${name} was written with encoding '${stored}', not '${given}'. Open it with that one.`
  return new WalError('WAL_MISMATCH', message)
}
