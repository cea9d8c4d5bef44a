import { Readable, Writable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { from, lastValueFrom } from 'rxjs'
import type { Wal, WalError } from '../../../../src/index.js'
import { appendTo } from '../../../../src/rxjs.js'
import type { Random } from '../../../helpers/random.js'
import type { Run } from '../run.js'
import type { SourcePlan } from './plan.js'

/** It is valid if it has a day. */
export type Reading = { source: number; position: number; day?: number; isMarker?: true }

export const isValid = ({ day }: Reading) => day !== undefined

/** A file that grows, and that each import reads from its start. */
export class Source {
  /** The number of valid records that an import has reported as stored. */
  acknowledged = 0
  readonly plan: SourcePlan
  readonly #id: number
  readonly #hasMarkers: boolean
  readonly #run: Run
  readonly #readings: Reading[] = []

  constructor(id: number, plan: SourcePlan, hasMarkers: boolean, run: Run) {
    this.#id = id
    this.plan = plan
    this.#hasMarkers = hasMarkers
    this.#run = run
  }

  get valid(): Reading[] {
    return this.#readings.filter(isValid)
  }

  grow(records: number, random: Random): void {
    const { recordsPerDay, hasInvalid, hasLate } = this.plan
    for (let i = 0; i < records; i++) {
      const position = this.#readings.length + 1
      const day = Math.floor(position / recordsPerDay) - (hasLate && random.chance(0.1) ? 1 : 0)
      const isInvalid = hasInvalid && random.chance(0.1)
      const isMarker = this.#hasMarkers && (position + 1) % recordsPerDay === 0
      this.#readings.push({ source: this.#id, position, ...(!isInvalid && { day }), ...(isMarker && { isMarker }) })
    }
  }

  /** `auditedCount` returns the number of its records that retention may have deleted. */
  async importInto(wal: Wal<Reading>, signal: AbortSignal, auditedCount: () => number): Promise<void> {
    const streams = Array.from({ length: this.plan.hasIds ? 2 : 1 }, () => this.#pipeInto(wal, signal, auditedCount))
    for (const result of await Promise.allSettled(streams)) if (result.status === 'rejected') throw result.reason
  }

  async #pipeInto(wal: Wal<Reading>, signal: AbortSignal, auditedCount: () => number): Promise<void> {
    const { input = 'lines', call = 'writable', hasSequence, hasInvalid, hasIds } = this.plan
    const { valid } = this
    const readingOf = (chunk: unknown) => (input === 'entry' ? (chunk as { data: Reading }).data : (chunk as Reading))

    let calls = 0
    const checkCall = (chunk: unknown) => {
      const { position } = readingOf(chunk)
      if (position !== valid[calls++]?.position) this.#run.alarm('recorder:wrong-call', `record ${position}`)
      return readingOf(chunk)
    }
    const rotation = this.#hasMarkers
      ? { rotateAfter: (chunk: unknown) => checkCall(chunk).isMarker }
      : { rotateBy: (chunk: unknown) => checkCall(chunk).day }
    const mark = call !== 'appendTo' && { highWaterMark: this.plan.highWaterMark }
    const positionOf = (chunk: unknown) => readingOf(chunk).position
    const checkRefusal = ({ code, key }: WalError) => {
      const isDeleted = code === 'WAL_TRUNCATED' && Number(key) <= (this.valid[auditedCount() - 1]?.position ?? 0)
      if (code !== 'WAL_INVALID_ENTRY' && !isDeleted) this.#run.alarm('recorder:wrong-refusal', `${code} for ${key}`)
    }
    const producer = { id: `source-${this.#id}`, sequence: hasSequence && positionOf }
    const once = hasIds
      ? { uniqueBy: positionOf, timeOf: positionOf, onInvalid: checkRefusal }
      : { producer, onInvalid: hasInvalid && (() => undefined) }
    const options = { input, signal, ...rotation, ...mark, ...once } as never

    const chunks = this.#chunks()
    if (call === 'appendTo')
      await lastValueFrom(from(chunks as Reading[]).pipe(appendTo(wal, options)), { defaultValue: undefined })
    else if (call === 'transform') await pipeline(Readable.from(chunks), wal.transform(options), discard())
    else await pipeline(Readable.from(chunks), wal.writable(options))

    if (calls < valid.length) this.#run.alarm('recorder:missing-call', `${calls} of ${valid.length}`)
    this.acknowledged = Math.max(this.acknowledged, valid.length)
  }

  #chunks(): unknown[] {
    const { input, chunkBytes = 65_536 } = this.plan
    if (input !== undefined) return this.#readings.map(data => (input === 'entry' ? { data } : data))

    const text = this.#readings.map(reading => `${JSON.stringify(reading)}\n`).join('')
    const length = Math.ceil(text.length / chunkBytes)
    return Array.from({ length }, (_, n) => text.slice(n * chunkBytes, (n + 1) * chunkBytes))
  }
}

function discard(): Writable {
  return new Writable({ objectMode: true, write: (_entry, _encoding, callback) => callback() })
}
