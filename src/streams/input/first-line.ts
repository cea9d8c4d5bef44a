import type { Readable, Writable } from 'node:stream'
import type { Clock } from '../../util/clock.js'

type Timers = Pick<Clock, 'setTimer'>

/** The property under which lines() shows its FirstLine to the write stream that it is piped into. */
export const FIRST_LINE: unique symbol = Symbol('firstLine')

export type LineSource = Readable & { readonly [FIRST_LINE]?: FirstLine }

interface Held {
  readonly line: { chunk: unknown; line: number; invalidBefore: number }
  readonly text: string
}

/** An input that stays open this long after its first line is a live source, whose readers must not wait for the second. */
const MAX_HOLD_MS = 500

/**
 * A file of `JSON.stringify(rows)` is one valid line, and would become one entry. Only the end of the input tells it from
 * NDJSON whose records are lists. So a first line that is an array of objects is held back, and is refused if the input
 * ends there. A live source cannot wait for that, so the line is passed on after a while. The input then still fails if
 * it ends there, so that its speed never decides whether it is valid.
 *
 * sync() and close() wait for the end of the hold. If they ended it, any caller could make an upload store its array.
 * They do not see the hold if another stage lies between lines() and the write stream.
 */
export class FirstLine {
  /** False once somebody needs the line before the end of the input. */
  mayHold = true
  /** True if the reader takes arrays, so that the line is valid even as the whole input. */
  isRecord = false
  /** True once the held line has been passed on because its time was up. */
  wasPassedOn = false
  /** Set by a write stream. `ended` resolves when the line is passed on, refused or dropped. */
  onHold: ((ended: Promise<void>) => void) | undefined
  #held: Held | undefined
  #onEnd: (() => void) | undefined
  #isDue = false
  #owner: { clock: Timers; onDue: () => void } | undefined
  #cancelTimer: (() => void) | undefined

  /** Calls `onDue` if the line has been held for too long. It must write to the splitter, which then passes the line on. */
  limitHold(clock: Timers, onDue: () => void): void {
    this.#owner = { clock, onDue }
  }

  hold(line: Held): void {
    this.#held = line
    this.#cancelTimer = this.#owner?.clock.setTimer(() => this.#expire(), MAX_HOLD_MS, { keepAlive: true })
    this.onHold?.(new Promise(resolve => (this.#onEnd = resolve)))
  }

  #expire(): void {
    this.#isDue = true
    this.#owner?.onDue()
    this.endHold()
  }

  /** Returns the held line once, when its time is up. take() still returns it. */
  passOnIfDue(): Held | undefined {
    if (!this.#isDue || this.wasPassedOn) return undefined
    this.wasPassedOn = this.#held !== undefined
    return this.#held
  }

  releaseNow(): void {
    if (this.#held === undefined) return
    this.stopHolding()
    this.#owner?.onDue()
  }

  stopHolding(): void {
    this.mayHold = false
  }

  acceptAsRecord(): void {
    this.isRecord = true
    this.stopHolding()
  }

  take(): Held | undefined {
    const held = this.#held
    this.endHold()
    this.#held = undefined
    return held
  }

  /** Leaves the line to take(). */
  endHold(): void {
    this.#cancelTimer?.()
    this.#onEnd?.()
  }
}

/** Returns the value of valid JSON if it is an array of objects. An empty one counts, because it is an export without rows. */
export function parseArrayOfObjects(json: string): unknown[] | undefined {
  if (!/^\s*\[\s*[{\]]/.test(json)) return undefined
  const values: unknown[] = JSON.parse(json)
  return values.every(value => typeof value === 'object' && value !== null && !Array.isArray(value))
    ? values
    : undefined
}

/** The `onDue` of a stream. Bind it to that stream. */
export function writeNothing(this: Writable): void {
  if (this.writable) this.write('')
}
