import { closeSync, existsSync, openSync, readFileSync, writeSync } from 'node:fs'

const kinds = ['opened', 'attempted', 'acknowledged', 'truncating', 'truncated'] as const
type Kind = (typeof kinds)[number]

/** The highest index that a writer recorded for each kind of event in one round, or 0. */
export type Progress = Record<Kind, number>

const RECORD_BYTES = 24

/**
 * Records what the writer is about to do and what was acknowledged. Each record is one write(2) to a separate file, so
 * it survives SIGKILL.
 */
export class Ledger {
  readonly #fd: number
  readonly #round: number

  constructor(path: string, round: number) {
    this.#fd = openSync(path, 'a')
    this.#round = round
  }

  record(kind: Kind, index: number): void {
    const record = Buffer.from(Float64Array.of(this.#round, kinds.indexOf(kind), index).buffer)
    if (writeSync(this.#fd, record) !== RECORD_BYTES) throw new Error('short write to the ledger')
  }

  close(): void {
    closeSync(this.#fd)
  }
}

/** Returns the progress of every round that opened the log. */
export function readLedger(path: string): Map<number, Progress> {
  const rounds = new Map<number, Progress>()
  if (!existsSync(path)) return rounds
  const bytes = readFileSync(path)
  if (bytes.length % RECORD_BYTES !== 0) throw new Error(`${path} ends with a partial record`)
  const numbers = new Float64Array(bytes.buffer.slice(bytes.byteOffset, bytes.byteOffset + bytes.length))
  for (let i = 0; i < numbers.length; i += 3) {
    const [round, kind, index] = numbers.subarray(i, i + 3) as unknown as [number, number, number]
    const progress = rounds.get(round) ?? { opened: 0, attempted: 0, acknowledged: 0, truncating: 0, truncated: 0 }
    progress[kinds[kind]!] = Math.max(progress[kinds[kind]!], index)
    rounds.set(round, progress)
  }
  return rounds
}
