import { WalError } from '../core/errors.js'
import { assertReadable, type LogBounds, truncatedBefore } from '../log/reading/errors.js'
import type { StoredMessage, StreamApi } from './api.js'
import { type Bracket, bracketOf, type ControlState, livingPart } from './control.js'
import { codeOf, engineFailure, isFinal, STREAM_NOT_FOUND } from './errors.js'
import { FRAME_VERSION, type Frame, frameVersion, readFrame } from './frame.js'
import { FrameCache } from './frame-cache.js'

/** Where the log stands, as far as its readers may see. */
export interface FrameView extends LogBounds {
  readonly control: ControlState
  /** The last message that counts. */
  readonly tip: number
}

export interface FramesConfig {
  api: StreamApi
  view: FrameView
  /** Of the log's id. */
  logSeed: number
  cacheBytes: number
  /** How long a server that does not answer is waited for, in milliseconds. */
  deadlineMs: number
  sleep: (ms: number) => Promise<unknown>
  monotonic: () => number
  /** Finds out whether somebody else has cut, reset or taken over the log since. */
  lookAgain: () => Promise<void>
  /** A message that one replica did not have, or had damaged, was had from another. */
  onHealed: (healed: { seq: number; firstIndex: number; lastIndex: number }) => void
}

/** What is asked for at a time by who reads on. */
const RANGE_BYTES = 1 << 20
const RANGE_MESSAGES = 1000
/** How often all replicas are asked for a message before it counts as lost. */
const ASKED = 24
const LONGEST_PAUSE_MS = 1000
/** So many messages beside a lost one are looked at for what it held. */
const NEIGHBOURS = 10
/** More than any search takes in which the log stays as it is. */
const MOST_STEPS = 100

/**
 * Gives the frames of a log by index. The engine passes over what was deleted, purged or damaged in silence: that a frame is missing
 * shows in the indexes, and then every replica is asked for it.
 */
export class Frames {
  readonly #config: FramesConfig
  readonly cache: FrameCache
  /** The first message that there is, as far as is known. */
  #firstSeq = 1
  /** Rises with each cut: what was read before may no longer count. */
  #cuts = 0
  /** Messages that no replica had when they were asked for. */
  readonly #missing = new Set<number>()

  constructor(config: FramesConfig) {
    this.#config = config
    this.cache = new FrameCache(config.cacheBytes)
  }

  /** Messages below this one are gone. */
  purgedBelow(seq: number): void {
    this.#firstSeq = Math.max(this.#firstSeq, seq)
  }

  /** Entries were cut off: nothing that was read counts any more. */
  cut(): void {
    this.#cuts++
    this.cache.clear()
  }

  /** The frame that holds an index of the log. Rejects with WAL_CORRUPT where no replica has it, WAL_TRUNCATED, WAL_IO. */
  async holding(index: number): Promise<Frame> {
    const kept = this.cache.holding(index)
    if (kept !== undefined) return kept
    const cuts = this.#cuts
    const found = await this.#locate(index).catch(error => this.#goneOrMoved(index, error))
    if (cuts === this.#cuts) this.#keep(found)
    return found
  }

  /** What is missing may have been removed lawfully, by somebody of whom nothing was heard yet: that is looked at before it counts as lost. */
  async #goneOrMoved(index: number, error: unknown): Promise<Frame> {
    if ((error as WalError).code !== 'WAL_CORRUPT') throw error
    const { view, lookAgain } = this.#config
    const { seq } = view.control
    await lookAgain()
    assertReadable(index, view)
    if (view.control.seq === seq) throw view.failure ?? error
    return this.holding(index)
  }

  /** The frames behind a message, as far as one answer goes, controls included. What is missing or damaged ends them. */
  async behind(seq: number): Promise<Frame[]> {
    const { api, view } = this.#config
    if (seq >= view.tip) return []
    const request = { seq: seq + 1, batch: Math.min(RANGE_MESSAGES, view.tip - seq), max_bytes: RANGE_BYTES }
    const messages = await this.retrying('reading', () => api.directBatch(request))
    const frames: Frame[] = []
    for (const message of messages) {
      const frame = message.seq <= view.tip ? readFrame(message.seq, message.data, this.#config.logSeed) : undefined
      if (frame === undefined) break
      frames.push(frame)
    }
    return frames
  }

  /** The first index at a message or behind it; undefined: none follows. */
  async firstIndexAt(seq: number): Promise<number | undefined> {
    for (let frames = await this.behind(seq - 1); frames.length > 0; frames = await this.behind(frames.at(-1)!.seq))
      for (const frame of frames) {
        const part = frame.isControl ? undefined : livingPart(this.#config.view.control, frame)
        if (part !== undefined) return part.from
      }
    return undefined
  }

  /** Calls until there is an answer, or the deadline has passed. */
  async retrying<R>(doing: string, call: () => Promise<R>): Promise<R> {
    const { view, deadlineMs, monotonic, sleep } = this.#config
    const until = monotonic() + deadlineMs
    for (let pause = 20; ; pause = Math.min(2 * pause, LONGEST_PAUSE_MS)) {
      try {
        return await call()
      } catch (error) {
        const isOver = isFinal(error) || error instanceof WalError || monotonic() > until
        if (isOver || (codeOf(error) === STREAM_NOT_FOUND && pause > 100)) throw engineFailure(view.name, doing, error)
        await sleep(pause)
      }
    }
  }

  // ---- searching

  async #locate(index: number): Promise<Frame> {
    const range = this.#bracket(index)
    for (let step = 0; range.low <= range.high && step < MOST_STEPS; step++) {
      const guess = guessOf(range, index, step)
      const met = await this.#messageAt(guess)
      // What lies below was purged meanwhile.
      if (met === 'purged') range.low = Math.max(this.#firstSeq, guess + 1)
      else {
        const frame = met === 'lost' ? await this.#besideLost(guess, index, range) : met
        const found = this.#narrow(range, index, frame)
        if (found !== undefined) return found
      }
    }
    const { firstIndex } = this.#config.view
    if (index < firstIndex) throw truncatedBefore(index, firstIndex)
    throw this.#lost(index, range.lowIndex, range.highIndex - 1)
  }

  /** The frame as far as it counts, if the index is in it; else the range shrinks to the side where the index is. */
  #narrow(range: Bracket, index: number, frame: Frame): Frame | undefined {
    const next = frame.firstIndex + frame.count
    const part = index >= frame.firstIndex && index < next && livingPart(this.#config.view.control, frame)
    if (part) return frame.upTo(part.to)
    if (index < frame.firstIndex || (frame.isControl && index < next)) {
      range.high = frame.seq - 1
      range.highIndex = frame.firstIndex
    } else {
      range.low = frame.seq + 1
      range.lowIndex = next
    }
    return undefined
  }

  /** A neighbour of a message that nobody has, on the side where the index is. Rejects with WAL_CORRUPT where it lies in between. */
  async #besideLost(seq: number, index: number, range: Bracket): Promise<Frame> {
    const behind = await this.#firstBehind(seq, range.high)
    if (behind !== undefined && index >= behind.firstIndex) return behind
    const before = await this.#lastBefore(seq, range.low)
    const next = before === undefined ? range.lowIndex : before.firstIndex + before.count
    if (before !== undefined && index < next) return before
    throw this.#lost(index, Math.min(next, index), Math.max(index, (behind?.firstIndex ?? range.highIndex) - 1))
  }

  async #firstBehind(seq: number, high: number): Promise<Frame | undefined> {
    for (let at = seq; at < high && at < seq + NEIGHBOURS; at++) {
      const [frame] = await this.behind(at)
      if (frame !== undefined) return frame.seq <= high ? frame : undefined
    }
    return undefined
  }

  async #lastBefore(seq: number, low: number): Promise<Frame | undefined> {
    const { api, logSeed } = this.#config
    for (let at = seq - 1; at >= low && at >= seq - NEIGHBOURS; at--) {
      const message = await this.retrying('reading', () => api.leaderGet({ seq: at }))
      const frame = message && readFrame(at, message.data, logSeed)
      if (frame !== undefined) return frame
    }
    return undefined
  }

  #bracket(index: number): Bracket {
    const { view } = this.#config
    const range = bracketOf(view.control, index, { seq: view.tip, next: view.committedIndex + 1 })
    range.low = Math.max(range.low, this.#firstSeq)
    const { before, behind } = this.cache.around(index)
    if (before !== undefined && before.seq >= range.low) {
      const isThere = index <= before.lastIndex
      range.low = isThere ? before.seq : before.seq + 1
      range.lowIndex = isThere ? before.firstIndex : before.lastIndex + 1
      if (isThere) range.high = Math.min(range.high, before.seq)
    }
    if (behind !== undefined && behind.seq <= range.high) {
      range.high = behind.seq - 1
      range.highIndex = behind.firstIndex
    }
    return range
  }

  /** `'lost'`: no replica has it, or each has it damaged. */
  async #messageAt(seq: number): Promise<Frame | 'purged' | 'lost'> {
    const { api, sleep } = this.#config
    // Of what was missing before one question is enough to see that it still is.
    const most = this.#missing.has(seq) ? 1 : ASKED
    for (let asked = 0; asked < most; asked++) {
      const message = await this.retrying('reading', () =>
        asked % 6 === 5 ? api.leaderGet({ seq }) : api.directGet(seq),
      )
      const frame = message && this.#readMessage(message)
      if (frame !== undefined) {
        if (asked > 0 || this.#missing.delete(seq)) this.#healed(frame)
        return frame
      }
      if (asked === 0 && (await this.#isPurged(seq))) return 'purged'
      await sleep(Math.min(5 * asked, 50))
    }
    if (await this.#isPurged(seq)) return 'purged'
    this.#missing.add(seq)
    return 'lost'
  }

  async #isPurged(seq: number): Promise<boolean> {
    if (seq < this.#firstSeq) return true
    const { state } = await this.retrying('reading', () => this.#config.api.info())
    this.purgedBelow(state.first_seq)
    return seq < this.#firstSeq
  }

  #readMessage({ seq, data }: StoredMessage): Frame | undefined {
    const frame = readFrame(seq, data, this.#config.logSeed)
    if (frame !== undefined) return frame
    const version = frameVersion(data)
    if (version === undefined || version <= FRAME_VERSION) return undefined
    const message = `Message ${seq} of ${this.#config.view.name} was written by a later version of walrus-wal (${version}). Update the package.`
    throw new WalError('WAL_UNSUPPORTED_VERSION', message)
  }

  #healed({ seq, firstIndex, lastIndex }: Frame): void {
    this.#config.onHealed({ seq, firstIndex, lastIndex })
  }

  #lost(index: number, firstIndex: number, lastIndex: number): WalError {
    const range = `entries ${firstIndex} to ${lastIndex}`
    const message = `The message that holds entry ${index} of ${this.#config.view.name} is in no replica, or damaged in all that have it (${range}). Restore the log from a copy with copyWal().`
    return new WalError('WAL_CORRUPT', message, { kind: 'missing', index, firstIndex, lastIndex })
  }

  #keep(frame: Frame): void {
    const part = livingPart(this.#config.view.control, frame)
    if (part !== undefined) this.cache.keep(frame, part)
  }
}

/** By interpolation as long as that is quick; every third step halves what is left. */
function guessOf(
  { low, high, lowIndex, highIndex }: { low: number; high: number; lowIndex: number; highIndex: number },
  index: number,
  step: number,
): number {
  const middle = Math.floor((low + high) / 2)
  if (step % 3 === 2 || highIndex <= lowIndex) return middle
  const guess = low + Math.floor(((index - lowIndex) / (highIndex - lowIndex)) * (high - low + 1))
  return Math.min(high, Math.max(low, guess))
}
