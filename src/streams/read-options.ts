import type { CursorOptions } from '../core/backend.js'
import type { ReadableOptions, ReplayOptions, TailOptions } from '../core/types.js'
import { checkOptions, oneOf, rules } from '../core/validate.js'

/** What `replay`, `tail` and `readable` take, held to its rules and split into what the cursor and what its reader needs. */
export interface ReadRequest<T> {
  readonly cursor: CursorOptions<T>
  readonly signal: AbortSignal | undefined
  /** Whether waiting for entries to come keeps the process alive. */
  readonly ref: boolean
}

const readRules = {
  from: rules.from,
  to: rules.index,
  signal: rules.signal,
  chunkMaxBytes: rules.count,
  copy: rules.boolean,
  filter: rules.function,
  filterMetadata: rules.function,
  skipGaps: rules.boolean,
  onCaughtUp: rules.function,
  onFellBehind: rules.function,
  chunkMaxEntries: rules.count,
  ref: rules.boolean,
}
/** What `readable` and `observe` take. */
export const readableRules = { ...readRules, live: rules.boolean }

const replayRules = { ...readRules, reverse: rules.boolean }
const tailRules = { ...readRules, markers: rules.boolean }

/** `replay(42)` is short for `replay({ from: 42 })`. */
export function replayRequest<T>(options: number | ReplayOptions<T> | undefined): ReadRequest<T> {
  const named = typeof options === 'number' ? { from: options } : options
  checkOptions('replay()', named, replayRules)
  return request(named, false)
}

/** `tail(42)` is short for `tail({ from: 42 })`. */
export function tailRequest<T>(options: number | (TailOptions<T> & { markers?: boolean }) | undefined): ReadRequest<T> {
  const named = typeof options === 'number' ? { from: options } : options
  checkOptions('tail()', named, tailRules)
  return request(named, true)
}

/** As a ReadRequest, and what becomes of the entries. */
export interface ReadableRequest<T> extends ReadRequest<T> {
  readonly as: 'entries' | 'ndjson'
  readonly highWaterMark: number
}

const streamRules = { ...readableRules, as: oneOf('entries', 'ndjson'), highWaterMark: rules.count }
/** Of entries 0: one is taken over when somebody asks for it. */
const HIGH_WATER_MARK = { entries: 0, ndjson: 65_536 }

/** A readable is live unless told otherwise. */
export function readableRequest<T>(options: ReadableOptions<T> | undefined): ReadableRequest<T> {
  checkOptions('readable()', options, streamRules)
  const given: ReadableOptions<T> = options ?? {}
  const { live = true, as = 'entries', highWaterMark = HIGH_WATER_MARK[as], ...rest } = given
  return { ...request(rest, live), as, highWaterMark }
}

function request<T>(
  options: (TailOptions<T> & ReplayOptions<T> & { markers?: boolean }) | undefined,
  live: boolean,
): ReadRequest<T> {
  const { signal, ref = true, ...cursor } = options ?? {}
  return { cursor: { ...cursor, live }, signal, ref: ref && live }
}
