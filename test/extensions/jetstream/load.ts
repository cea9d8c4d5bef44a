import { setTimeout as sleep } from 'node:timers/promises'
import { expect } from 'vitest'
import type { Wal } from '../../../src/common/types/log.js'
import { range } from '../../helpers/log-fixture.js'

const PRODUCERS = 100
const CONSUMERS = ['a', 'b', 'c']

/** Runs producers, consumers and truncations on a log, and records what was acknowledged and delivered. */
export class Load {
  readonly #wal: Wal<string>
  /** Data by index - 1. */
  readonly #acknowledged: string[] = []
  readonly #delivered = CONSUMERS.map((): string[] => [])
  readonly #tasks: Promise<unknown>
  #isStopped = false
  #lastAcknowledgedAt = performance.now()
  #longestGapMs = 0
  #truncations = 0
  #removals = 0

  constructor(wal: Wal<string>) {
    this.#wal = wal
    wal.on('truncate', ({ side }) => side === 'before' && this.#removals++)
    for (const [i, name] of CONSUMERS.entries())
      void wal.consumer(name).run(entries => void this.#delivered[i]!.push(...entries.map(({ data }) => data)))
    this.#tasks = Promise.all([this.#truncate(), ...range(1, PRODUCERS).map(producer => this.#produce(producer))])
  }

  get summary(): string {
    const removals = `${this.#truncations} rounds of truncation, ${this.#removals} head removals including retention`
    return `${this.#acknowledged.length} entries, ${removals}, longest stall ${Math.round(this.#longestGapMs)} ms`
  }

  async #produce(producer: number): Promise<void> {
    for (let n = 0; !this.#isStopped; n++) {
      const data = `${producer}:${n}`
      // The log pauses if a failover leaves the consumers more than retention.maxBytes behind.
      while (this.#wal.status === 'paused') await this.#wal.drained()
      this.#acknowledged[(await this.#wal.append(data)) - 1] = data
      const now = performance.now()
      this.#longestGapMs = Math.max(this.#longestGapMs, now - this.#lastAcknowledgedAt)
      this.#lastAcknowledgedAt = now
      await sleep(20)
    }
  }

  async #truncate(): Promise<void> {
    const wal = this.#wal
    for (; !this.#isStopped; this.#truncations++) {
      await sleep(200)
      // Removes little, so that retention has work to do.
      await wal.truncateBefore(Math.min(wal.firstIndex + 10, ...this.#delivered.map(({ length }) => length + 1)), {
        keepHeld: false,
      })
    }
  }

  /** Waits until appends are acknowledged and retention has removed entries. */
  async waitForProgress(): Promise<void> {
    const { firstIndex, lastIndex } = this.#wal
    const truncations = this.#truncations
    const hasRetentionRun = () => this.#wal.firstIndex > firstIndex + 10 * (this.#truncations - truncations + 1)
    while (this.#wal.committedIndex < lastIndex + PRODUCERS || !hasRetentionRun())
      await Promise.race([sleep(50), this.#tasks])
  }

  async stop(): Promise<void> {
    this.#isStopped = true
    await this.#tasks
    for (const name of CONSUMERS) await this.#wal.consumer(name).waitForProcessed(this.#wal.committedIndex)
    await this.#wal.close()
  }

  /** Every consumer got every acknowledged entry once and in order, and the stream has those that were not removed. */
  check(stored: string[]): void {
    expect(stored).toEqual(this.#acknowledged.slice(this.#wal.firstIndex - 1))
    for (const delivered of this.#delivered) expect(delivered).toEqual(this.#acknowledged)
  }
}
