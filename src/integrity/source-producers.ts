import { entryProducer, type ProducerState, type ProducerStates } from '../core/keys.js'
import type { Entry } from '../core/types.js'
import type { FileSystem } from '../file-system/types.js'
import { ContentReader } from '../segments/reading/direct-reader.js'
import { walkProducerSnapshot } from '../segments/reading/producers.js'
import type { LogExamination } from './examine.js'
import type { RepairPlan } from './repair-plan.js'
import { walkCommits, walkEntries } from './salvage.js'

/**
 * Tracks the producer state of a log while a repair reads it. Each intact snapshot replaces the state, so a lost entry
 * or a corrupt snapshot has an effect only up to the next segment.
 */
export class SourceProducers {
  readonly #reader: ContentReader
  readonly #examined: LogExamination
  /** Segments whose snapshot has not been read yet, by path. */
  readonly #unread: Map<string, LogExamination['results'][number]['target']>
  #states: Map<string, ProducerState> | undefined
  #isSnapshotLost = false

  constructor(fs: FileSystem, examined: LogExamination) {
    this.#reader = new ContentReader(fs, () => undefined)
    this.#examined = examined
    const withSnapshot = examined.results.filter(({ target }) => target.header.producers !== undefined)
    this.#unread = new Map(withSnapshot.map(({ target }) => [target.path, target]))
    if (withSnapshot.length > 0) this.#states = new Map()
  }

  /** Undefined as long as there is no sign that the log has producers. */
  get states(): ProducerStates | undefined {
    return this.#states
  }

  /** Whether the snapshot of the last segment that was read is unreadable. */
  get isSnapshotLost(): boolean {
    return this.#isSnapshotLost
  }

  /** Applies the entries before the log's first index. They are not copied, but their sequences still count. */
  async readRemovedEntries({ sources, firstIndex }: RepairPlan): Promise<void> {
    if (this.#states === undefined) return
    for (const source of sources.filter(source => source.firstIndex < firstIndex)) {
      await this.enterSegment(source.path)
      const range = { firstIndex: source.firstIndex, lastIndex: Math.min(source.lastIndex, firstIndex - 1) }
      const walk = source.kind === 'commits' ? walkCommits : walkEntries
      await this.#reader.drive(
        source.path,
        walk(this.#examined.survey.format, source, range, ({ entries }) => this.apply(entries)),
      )
    }
  }

  /** Call before applying entries of the segment at `path`. */
  async enterSegment(path: string): Promise<void> {
    if (this.#examined.survey.headerless.some(file => file.path === path)) this.#isSnapshotLost = true
    const segment = this.#unread.get(path)
    if (segment === undefined) return
    this.#unread.delete(path)
    const snapshot = await this.#reader.drive(path, walkProducerSnapshot(segment))
    this.#isSnapshotLost = snapshot === undefined
    this.#states = snapshot ?? this.#states
  }

  apply(entries: readonly Entry<Buffer>[]): void {
    for (const entry of entries) {
      const state = entryProducer(entry)
      if (state !== undefined) this.#states = (this.#states ?? new Map()).set(state.id, state)
    }
  }

  /** Reads the snapshot that directly follows the last copied entry, which may record a deleteProducer(). */
  async finish(lastIndex: number): Promise<void> {
    for (const { path, header } of this.#unread.values()) {
      if (header.firstIndex === lastIndex + 1) await this.enterSegment(path)
    }
  }
}
