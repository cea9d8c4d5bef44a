import { onTestFinished } from 'vitest'
import { type ProjectOptions, project, type ReadableWal } from '../../../src/index.js'

type Entries = Parameters<ProjectOptions<string>['apply']>[0]

/** What happens to a request: it never arrives, commits after the client has given up, loses its answer, or runs twice. */
export type Fault = 'refused' | 'late' | 'unanswered' | 'resent' | undefined

/** A database server with atomic requests. Its view is the list of the indexes that it has applied. */
export class ModelView {
  /** Each committed state, so that the newest can be lost. */
  readonly history = [{ position: null as string | null, indexes: [] as number[] }]
  /** The size of each chunk that apply() has received. */
  readonly sizes: number[] = []
  reads = 0
  isDown = false
  fault: (entries: Entries) => Fault = () => undefined
  #late: Entries | undefined

  get position(): string | null {
    return this.history.at(-1)!.position
  }

  get indexes(): number[] {
    return this.history.at(-1)!.indexes
  }

  loseCommits(count = Infinity): void {
    this.history.length = Math.max(1, this.history.length - count)
  }

  readonly readPosition = async (): Promise<string | null> => {
    this.reads++
    if (this.isDown) throw new Error('connection refused')
    const { position } = this
    await new Promise(setImmediate)
    if (this.#late !== undefined) this.#commit(this.#late)
    this.#late = undefined
    return position
  }

  readonly apply = async (entries: Entries): Promise<boolean> => {
    this.sizes.push(entries.length)
    const fault = this.isDown ? 'refused' : this.fault(entries)
    if (fault === 'late') this.#late = entries
    if (fault === 'late' || fault === 'refused') throw new Error('request failed')

    const isApplied = this.#commit(entries)
    await new Promise(setImmediate)
    if (fault === 'unanswered') throw new Error('connection closed')
    return fault === 'resent' ? this.#commit(entries) : isApplied
  }

  /** Like apply(), but synchronous, and every fault is a refusal. */
  readonly applyNow = (entries: Entries): boolean => {
    this.sizes.push(entries.length)
    if (this.fault(entries) !== undefined) throw new Error('request failed')
    return this.#commit(entries)
  }

  #commit(entries: Entries): boolean {
    if (this.position !== entries.previousPosition) return false
    this.history.push({ position: entries.position, indexes: [...this.indexes, ...entries.map(({ index }) => index)] })
    return true
  }

  /** Projects into this view until stop() or the end of the test. */
  start(wal: ReadableWal<string>, name: string, options: Partial<ProjectOptions<string>> = {}) {
    const stopping = new AbortController()
    const { readPosition, apply } = this
    const retry = { minDelayMs: 1, maxDelayMs: 1 }
    const given = { readPosition, apply, retry, signal: stopping.signal, ...options }
    // The test of the trial chunk calls project() itself.
    const refuseTrial: typeof given.apply = (entries, context) =>
      entries.lastIndex >= entries.firstIndex && given.apply(entries, context)
    // Only to observe the projection.
    const consumer = wal.consumer(name, { directory: options.directory })
    const running = project(wal, name, {
      ...given,
      apply: typeof given.apply === 'function' ? refuseTrial : given.apply,
    })
    onTestFinished(() => stopping.abort())

    function stop() {
      stopping.abort()
      return running
    }
    return { consumer, running, stop, caughtUp: () => Promise.race([consumer.waitForCaughtUp(), running]) }
  }
}
