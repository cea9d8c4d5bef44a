// An Emmett event store on one log. A stream is a key, and a stream position is a version.
// Read ranges follow Emmett's in-memory store: `from` is exclusive and `to` is inclusive. Hooks are not implemented.
import {
  assertExpectedVersionMatchesCurrent,
  downcastRecordedMessages,
  type Event,
  type EventStore,
  ExpectedVersionConflictError,
  type ReadEvent,
  type ReadEventMetadataWithGlobalPosition,
  upcastRecordedMessages,
} from '@event-driven-io/emmett'
import { type Entry, openWal, structured, type Wal, WalError } from 'walrus-wal'

type Metadata = ReadEventMetadataWithGlobalPosition
type RecordedEvent = ReadEvent<Event, Metadata>
type ExpectedVersion = Parameters<typeof assertExpectedVersionMatchesCurrent<bigint>>[1]
type Schema<Versioning> = { versioning?: Versioning }
type ReadOptions = {
  from?: bigint
  to?: bigint
  maxCount?: bigint
  expectedStreamVersion?: ExpectedVersion
  schema?: Schema<{ upcast?: (event: Event) => Event }>
}
type AppendOptions = {
  expectedStreamVersion?: ExpectedVersion
  schema?: Schema<{ downcast?: (event: Event) => Event }>
}
type AggregateOptions = {
  evolve: (state: unknown, event: RecordedEvent) => unknown
  initialState: () => unknown
  read?: ReadOptions
}
type StoredEvent = { type: string; data: Record<string, unknown>; metadata?: Record<string, unknown> }

export interface WalrusEventStore extends EventStore<Metadata> {
  readonly wal: Wal<StoredEvent>
  close(): Promise<void>
}

export async function openEventStore(directory: string): Promise<WalrusEventStore> {
  // structured() preserves Dates and BigInts. No retention: version checks need the complete history.
  const wal = await openWal(directory, { encoding: structured<StoredEvent>() })

  async function checkVersion(key: string, expected: ExpectedVersion): Promise<bigint> {
    const version = BigInt(await wal.version(key))
    assertExpectedVersionMatchesCurrent(version, expected, 0n)
    return version
  }

  async function readStream(key: string, options: ReadOptions = {}) {
    const { first, last } = await wal.versions(key)
    const currentStreamVersion = BigInt(last)
    assertExpectedVersionMatchesCurrent(currentStreamVersion, options.expectedStreamVersion, 0n)

    // Stop at the version that is returned, even if the stream has grown since.
    const { from = 0n, maxCount = currentStreamVersion, schema } = options
    const to = options.to ?? from + maxCount
    const end = Math.min(Number(to), last)
    const limit = end - Number(from)

    // Without fromVersion, a replay skips deleted versions but still fails on truncated ones.
    const fromVersion = from + 1n < first ? undefined : Number(from) + 1
    const read = limit > 0 ? await wal.replay({ key, fromVersion, limit }).toArray() : []
    const entries = read.filter(entry => entry.version! <= end)

    const recorded = await Promise.all(entries.map(toRecordedEvent))
    const events = upcastRecordedMessages(recorded, schema?.versioning)
    return { currentStreamVersion, events, streamExists: last > 0 }
  }

  async function toRecordedEvent({ index, key, version, data }: Entry<StoredEvent>): Promise<RecordedEvent> {
    const metadata = {
      ...data.metadata,
      messageId: await wal.entryId(index),
      streamName: key!,
      streamPosition: BigInt(version!),
      globalPosition: BigInt(index),
    }
    return { ...data, kind: 'Event', metadata }
  }

  async function appendToStream(key: string, events: Event[], options: AppendOptions = {}) {
    const expected = options.expectedStreamVersion
    if (events.length === 0) {
      return { nextExpectedStreamVersion: await checkVersion(key, expected), createdNewStream: false }
    }

    // A deleted key keeps its version, so this check need not be atomic with the append.
    if (expected === 'STREAM_EXISTS') await checkVersion(key, expected)

    let expectedVersion: number | undefined
    if (expected === 'STREAM_DOES_NOT_EXIST') expectedVersion = 0
    if (typeof expected === 'bigint') expectedVersion = Number(expected)

    try {
      const stored = downcastRecordedMessages(events, options.schema?.versioning) as StoredEvent[]
      const { version } = await wal.appendBatch(stored, { key, expectedVersion })
      return { nextExpectedStreamVersion: BigInt(version), createdNewStream: version === events.length }
    } catch (error) {
      if (error instanceof WalError && error.code === 'WAL_WRONG_EXPECTED_VERSION') {
        throw new ExpectedVersionConflictError(BigInt(error.actual!), expected!)
      }
      throw error
    }
  }

  async function aggregateStream(key: string, { evolve, initialState, read }: AggregateOptions) {
    const { events, streamExists, currentStreamVersion: latest } = await readStream(key, read)
    const state = events.reduce(evolve, initialState())

    // Return the version of the state, so that an append based on a partial read conflicts.
    const lastEvent = events.at(-1)
    if (lastEvent !== undefined) return { currentStreamVersion: lastEvent.metadata.streamPosition, state, streamExists }

    // Without events, the state stands for the versions that were skipped or deleted.
    const { first } = await wal.versions(key)
    const skipped = Math.max(Number(read?.from ?? 0n), first - 1)
    const currentStreamVersion = BigInt(Math.min(skipped, Number(latest)))
    return { currentStreamVersion, state, streamExists }
  }

  // A deleted stream is empty but exists. Otherwise Emmett would expect version 0 and conflict forever.
  const streamExists = async (key: string) => (await wal.version(key)) > 0
  const store = { wal, readStream, appendToStream, aggregateStream, streamExists, close: () => wal.close() }
  // Emmett lets each caller choose the event type, which a store cannot verify.
  return store as unknown as WalrusEventStore
}
