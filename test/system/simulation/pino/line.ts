import type { ExceptionName } from '../exceptions.js'
import { clock } from '../time.js'
import type { Item } from '../world/sink.js'
import type { Process } from './process.js'

/** A log line, and what the sink and the disk have seen of it. Nothing here comes from the transport's reports. */
export class Line implements Item {
  readonly id: number
  readonly key = undefined
  readonly createdAt = clock.now
  readonly writer: Process
  readonly text: string
  /** When it was first seen on disk. Its timestamp is no later. */
  storedAt = Infinity
  /** When its write returned, which it also does if the line waits in memory. Its timestamp is no later either. */
  writtenAt = Infinity
  /** Whether the sink has it, which the sender may not have learned. */
  hasArrived = false
  acceptances = 0
  /** The answers that have refused it alone. */
  readonly refusals: { at: number; sender: Process }[] = []
  /** When it was last accepted, or refused alone. */
  answeredAt = -Infinity
  /** When a later line of its writer was answered first. */
  overtakenAt = Infinity
  /** How many copies there can be, because a checkpoint that had passed it may not have been stored. */
  copies = 1
  /** What has happened in the world that can cost this line. */
  hazard: ExceptionName | undefined

  constructor(id: number, writer: Process, padding: number) {
    this.id = id
    this.writer = writer
    this.text = JSON.stringify({ id, padding: `é${'x'.repeat(padding)}` })
  }

  get isAnswered(): boolean {
    return this.answeredAt > -Infinity
  }

  /** Why it may never arrive, if there is a reason. */
  excuse(maxAgeMs = Infinity): ExceptionName | undefined {
    const skippedAt = Math.min(clock.now, this.isAnswered ? Infinity : this.overtakenAt)
    return this.hazard ?? (skippedAt - this.createdAt >= maxAgeMs ? 'pinoMaxAge' : undefined)
  }
}
