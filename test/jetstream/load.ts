import { setTimeout as sleep } from 'node:timers/promises'
import { expect } from 'vitest'
import type { Wal } from '../../src/core/types.js'
import { range } from '../contract/fixture.js'

const WRITERS = 100
const CONSUMERS = 3

/** Writers and consumers at work, and what came of them. */
export class Load {
  readonly #wal: Wal<string>
  readonly #acked = new Map<number, string>()
  readonly #seen = range(1, CONSUMERS).map(() => [] as number[])
  readonly #work: Promise<unknown>[]
  #stop = false
  #lastAt = performance.now()
  longestGapMs = 0

  constructor(wal: Wal<string>) {
    this.#wal = wal
    this.#work = range(1, WRITERS).map(writer => this.#write(writer))
    for (const [at, seen] of this.#seen.entries())
      void wal.consumer(`view-${at}`).run(entries => void seen.push(...entries.map(({ index }) => index)))
  }

  get acknowledged(): number {
    return this.#acked.size
  }

  async #write(writer: number): Promise<void> {
    for (let n = 0; !this.#stop; n++) {
      const data = `${writer}:${n}`
      this.#acked.set(await this.#wal.append(data), data)
      const now = performance.now()
      this.longestGapMs = Math.max(this.longestGapMs, now - this.#lastAt)
      this.#lastAt = now
      await sleep(2)
    }
  }

  /** Waits until there is progress again. */
  async recovered(): Promise<void> {
    const { acknowledged } = this
    while (this.acknowledged < acknowledged + WRITERS) await sleep(50)
  }

  async end(): Promise<void> {
    this.#stop = true
    await Promise.all(this.#work)
    for (const at of this.#seen.keys())
      await this.#wal.consumer(`view-${at}`).waitForProcessed(this.#wal.committedIndex)
  }

  /** Everything acknowledged is there, once and in order; what each consumer has seen too. */
  async check(wal: Wal<string>): Promise<void> {
    const found: string[] = []
    for await (const { data } of wal.replay()) found.push(data)
    expect(found.length).toBe(this.#acked.size)
    for (const [index, data] of this.#acked) if (found[index - 1] !== data) expect(found[index - 1]).toBe(data)
    for (const seen of this.#seen) expect(seen.toSorted((a, b) => a - b)).toEqual(range(1, found.length))
  }
}
