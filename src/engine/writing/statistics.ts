import { HistogramRecorder } from './histogram.js'

/** Write counters and histograms since the log was opened. */
export class CommitStatistics {
  readonly #commitEntries = new HistogramRecorder()
  readonly #commitLatencyMs = new HistogramRecorder()
  readonly #syncLatencyMs = new HistogramRecorder()
  readonly #counts = { entriesAppended: 0, bytesAppended: 0, commits: 0, syncs: 0, rotations: 0 }

  committed(entries: number, bytes: number, latencyMs: number): void {
    this.#counts.entriesAppended += entries
    this.#counts.bytesAppended += bytes
    this.#counts.commits++
    this.#commitEntries.record(entries)
    this.#commitLatencyMs.record(latencyMs)
  }

  synced(durationMs: number): void {
    this.#counts.syncs++
    this.#syncLatencyMs.record(durationMs)
  }

  rotated(): void {
    this.#counts.rotations++
  }

  snapshot() {
    return {
      ...this.#counts,
      commitEntries: this.#commitEntries.snapshot(),
      commitLatencyMs: this.#commitLatencyMs.snapshot(),
      syncLatencyMs: this.#syncLatencyMs.snapshot(),
    }
  }
}
