/*
 * Prints log lines as process warnings, at a bounded rate. The first line about a subject, such as a consumer or a file, is
 * printed at once. Its repeats are counted, and reported at growing intervals and when the process exits.
 *
 * Messages are constant texts, and each has a limited number of subjects. That bounds both the output and the memory.
 */

import { type Clock, systemClock } from '../util/clock.js'
import { printable } from '../util/printable.js'
import { describeError, reasonOf } from './errors.js'

/** A burst is reported soon, because a process that is killed prints nothing more. The last interval repeats. */
const INTERVALS_MS = [1000, 10_000, 60_000, 600_000]
/** For each message. All further subjects share one count. */
const MAX_SUBJECTS = 10
const OTHER_SUBJECTS = /* @__PURE__ */ Symbol('other subjects')
const MAX_VALUE_LENGTH = 1000

type Subject = string | typeof OTHER_SUBJECTS

/** The lines that have not been printed. It keeps text, because an error can keep a closed log in memory. */
interface Repeats {
  count: number
  lastText: string
}

export class ProcessWarnings {
  readonly #clock: Clock
  /** By level and message. A problem that lasts rises from `warn` to `error`, which must not count as a repeat. */
  readonly #repeats = new Map<string, Map<Subject, Repeats>>()

  constructor(clock: Clock = systemClock) {
    this.#clock = clock
  }

  print(level: 'warn' | 'error', fields: object, message = ''): void {
    const { place, text, error } = formatLine(fields, message)
    const subjects = this.#subjectsOf(`${level} ${message}`)
    const subject = subjects.has(place) || subjects.size < MAX_SUBJECTS ? place : OTHER_SUBJECTS

    const repeats = subjects.get(subject)
    if (repeats !== undefined) {
      repeats.count++
      repeats.lastText = text
      return
    }

    subjects.set(subject, { count: 0, lastText: text })
    this.#reportLater(subjects, subject, INTERVALS_MS)
    emitWarning(toWarning(text, error))
  }

  #subjectsOf(kind: string): Map<Subject, Repeats> {
    if (this.#repeats.size === 0) process.once('exit', () => this.#reportAtExit())
    if (!this.#repeats.has(kind)) this.#repeats.set(kind, new Map())
    return this.#repeats.get(kind)!
  }

  /** Forgets the subject once it has been quiet for the longest interval. */
  #reportLater(subjects: Map<Subject, Repeats>, subject: Subject, intervalsMs: readonly number[]): void {
    const isLongest = intervalsMs.length === 1
    this.#clock.setTimer(() => {
      const repeats = subjects.get(subject)!
      if (isLongest && repeats.count === 0) subjects.delete(subject)
      else this.#reportLater(subjects, subject, isLongest ? intervalsMs : intervalsMs.slice(1))
      if (repeats.count > 0) emitWarning(takeSummary(subject, repeats))
    }, intervalsMs[0]!)
  }

  /** emitWarning() waits for the next tick, which an exiting process does not have. */
  #reportAtExit(): void {
    for (const subjects of this.#repeats.values()) {
      for (const [subject, repeats] of subjects) {
        if (repeats.count > 0) process.emit('warning', takeSummary(subject, repeats))
      }
    }
  }
}

/** Never throws, because the caller may be in the middle of a commit. */
function emitWarning(warning: Error): void {
  try {
    process.emitWarning(warning)
  } catch {
    // Node.js refuses an Error from another realm, and Jest runs this code in one.
    emitAsText(warning)
  }
}

function emitAsText({ message, name }: Error): void {
  try {
    process.emitWarning(message, name)
  } catch {
    // The program has replaced emitWarning() with a function that throws. That function has seen the warning.
  }
}

function takeSummary(subject: Subject, repeats: Repeats): Error {
  const { count, lastText } = repeats
  repeats.count = 0
  const scope = subject === OTHER_SUBJECTS ? ', also about other logs, consumers or files' : ''
  return toWarning(count === 1 ? lastText : `${lastText} [the last of ${count} more like this${scope}]`)
}

function toWarning(text: string, cause?: unknown): Error {
  return Object.assign(new Error(text, { cause }), { name: 'WalrusWarning' })
}

/** Of an error, only the messages are shown. Its properties can hold a request with its credentials, or an entry. */
function formatLine(fields: object, message: string): { place: string; text: string; error: unknown } {
  const { err, error = err, ...values } = fields as Record<string, unknown>
  const { directory, log = directory, consumer, view, path, ...details } = values
  const names = [log, consumer && `consumer ${consumer}`, view && `view ${view}`, path]
  const place = names.filter(Boolean).map(formatValue).join(', ')

  let text = `${message} (${place})`
  for (const [name, value] of Object.entries(details)) {
    if (value !== undefined) text += ` ${name}=${formatValue(value)}`
  }
  if (error !== undefined) text += `: ${formatValue(reasonOf(describeError(error)))}`
  return { place, text, error }
}

/** File names, keys and error messages can come from strangers. */
function formatValue(value: unknown): string {
  return printable(String(value), MAX_VALUE_LENGTH)
}
