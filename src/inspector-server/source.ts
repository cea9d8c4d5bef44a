import type { ConsumerInfo, Wal, WalReader } from '../core/types.js'

/** What the inspector looks at: a log that is open here, for writing or as a follower. */
export interface InspectedLog {
  readonly reader: WalReader<unknown>
  /** Whether this process writes it, and so knows what its writes and syncs take. */
  readonly isWriter: boolean
  consumers(): Promise<ConsumerInfo[]>
  /** Makes `to` the next entry of that consumer; undefined where nobody here can. */
  readonly seek: ((name: string, to: number | 'start' | 'end') => Promise<void>) | undefined
}

/** A log as the program has it. */
export function openLog(reader: WalReader<unknown>): InspectedLog {
  const isWriter = typeof (reader as Partial<Wal<unknown>>).append === 'function'
  return {
    reader,
    isWriter,
    consumers: () => Promise.resolve(reader.consumers()),
    seek: isWriter ? (name, to) => seek(reader, name, to) : undefined,
  }
}

/** Whoever reads under that name goes on from there too. */
async function seek(reader: WalReader<unknown>, name: string, to: number | 'start' | 'end'): Promise<void> {
  const consumer = reader.consumer(name)
  try {
    consumer.seek(to)
  } finally {
    await consumer.close()
  }
}
