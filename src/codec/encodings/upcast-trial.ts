/*
 * Before json() stores a converted record, it tries whether readers get the schema's output back. An `upcast` can depend on
 * the entry's metadata, which is assigned after encoding. Its trial then travels with the payload, to where the entry is made.
 */

import type { EntryMetadata, EntryOptions } from '../../common/types/entries.js'
import { toEpochMs } from '../../common/validate.js'

/** Throws if readers would not get the record back from this entry. */
type Trial = (entry: EntryMetadata) => void

const TRIAL: unique symbol = Symbol.for('walrus-wal.upcastTrial')
type Carrier = { [TRIAL]?: Trial | undefined }

// Holds the trial of the record that is being encoded. Global, because a custom encoding may wrap another copy's json().
// It is an object of its own, because reading a symbol from globalThis is slow.
const scope: Carrier = /* @__PURE__ */ (() => ((globalThis as { [TRIAL]?: Carrier })[TRIAL] ??= {}))()

/**
 * Returns a function that runs the trials of one `upcast` while a record is encoded, when its entry does not exist yet.
 *
 * If the `upcast` reads metadata, such as `entry.timestamp`, the runner stops it with an exception, and leaves the trial for
 * takeTrial(). From then on, it defers each trial of that `upcast` without an attempt, because the exception is slow.
 */
export function createTrialRunner(): (trial: Trial) => void {
  let needsEntry = false
  function ask(): never {
    needsEntry = true
    throw new Error('The entry has no metadata yet')
  }
  const noEntry = new Proxy({} as EntryMetadata, { get: ask, has: ask, ownKeys: ask, getOwnPropertyDescriptor: ask })

  return trial => {
    try {
      if (!needsEntry) trial(noEntry)
    } catch (error) {
      if (!needsEntry) throw error
    }
    if (needsEntry) scope[TRIAL] = trial
  }
}

/** Call it before an encoder runs. An application that calls `encode()` itself leaves a trial behind. */
export function forgetTrial(): void {
  if (scope[TRIAL] !== undefined) scope[TRIAL] = undefined
}

/** Call it with the result of an encoder. Returns a copy that carries the deferred trial, if there is one. */
export function takeTrial<Payload extends Uint8Array>(payload: Payload): Payload | Buffer {
  const trial = scope[TRIAL]
  if (trial === undefined) return payload
  forgetTrial()
  return Object.assign(Buffer.from(payload), { [TRIAL]: trial })
}

/** Whoever makes an entry of the payload must run its trial first. */
export function trialOf(payload: Uint8Array): Trial | undefined {
  return (payload as Carrier)[TRIAL]
}

/** Use it for a payload that will be appended, because any other copy loses the trial. */
export function copyOfPayload(payload: Uint8Array): Buffer {
  const trial = trialOf(payload)
  return trial === undefined ? Buffer.from(payload) : Object.assign(Buffer.from(payload), { [TRIAL]: trial })
}

/** What an `upcast` will get for an entry with these options. `next` has what the log assigns unless they give it. */
export function expectedMetadata(
  options: EntryOptions,
  next: Pick<EntryMetadata, 'index' | 'term' | 'timestamp'>,
  version: number,
): EntryMetadata {
  const { term = next.term, timestamp = next.timestamp, headers, key, deletes } = options
  const entry: EntryMetadata = { index: next.index, term, timestamp: toEpochMs(timestamp), checksum: 0 }
  if (headers && Object.keys(headers).length > 0) entry.headers = { ...headers }
  if (key !== undefined) Object.assign(entry, { key, version })
  if (deletes !== undefined) entry.firstVersion = deletes === 'key' ? version + 1 : version
  return entry
}
