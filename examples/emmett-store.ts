// An event store for emmett over one log: each stream is the entries whose headers name it.
import {
  assertExpectedVersionMatchesCurrent,
  downcastRecordedMessages,
  type Event,
  type EventStore,
  type ReadEvent,
  type ReadEventMetadataWithGlobalPosition,
  upcastRecordedMessages,
} from '@event-driven-io/emmett'
import { type Entry, openWal, structured, type Wal } from 'walrus-wal'

type Metadata = ReadEventMetadataWithGlobalPosition
type Stored = ReadEvent<Event, Metadata>
type Expected = Parameters<typeof assertExpectedVersionMatchesCurrent<bigint>>[1]
type Schema<Casting> = { versioning?: Casting }
type Reading = {
  from?: bigint
  to?: bigint
  maxCount?: bigint
  expectedStreamVersion?: Expected
  schema?: Schema<{ upcast?: (event: Event) => Event }>
}
type Appending = { expectedStreamVersion?: Expected; schema?: Schema<{ downcast?: (event: Event) => Event }> }
type Aggregation = { evolve: (state: unknown, event: Stored) => unknown; initialState: () => unknown; read?: Reading }
type StoredEvent = { type: string; data: Record<string, unknown>; metadata?: Record<string, unknown> }

export interface WalrusEventStore extends EventStore<Metadata> {
  readonly wal: Wal<StoredEvent>
  close(): Promise<void>
}

/** Opens the log and learns from the headers of its entries, without decoding any, which belong to which stream. */
export async function openEventStore(directory: string): Promise<WalrusEventStore> {
  // Events have Dates and BigInts, which JSON would not give back.
  const wal = await openWal(directory, { encoding: structured<StoredEvent>(), lockTimeoutMs: 10_000 })
  /** The indexes of each stream's entries. */
  const streams = new Map<string, number[]>()
  const note = (name: string, index: number) => {
    const known = streams.get(name)
    if (known === undefined) streams.set(name, [index])
    else known.push(index)
  }
  const learn = wal.replay({
    filterMetadata: ({ index, headers }) => {
      note(headers?.stream ?? '', index)
      return false
    },
  })
  for await (const _ of learn);

  const versionOf = (name: string) => BigInt(streams.get(name)?.length ?? 0)

  async function read(name: string, options: Reading = {}) {
    const currentStreamVersion = versionOf(name)
    assertExpectedVersionMatchesCurrent(currentStreamVersion, options.expectedStreamVersion, 0n)
    const { from = 0n, maxCount, schema } = options
    const to = options.to ?? (maxCount === undefined ? currentStreamVersion : from + maxCount)
    const indexes = (streams.get(name) ?? []).slice(Number(from), Number(to))
    // What was accepted a moment ago is waited for.
    await wal.waitForCommit(indexes.at(-1) ?? 0)
    const entries = await wal.getMany(indexes)
    const stored = entries.map((entry, i) => eventOf(name, entry, from + BigInt(i) + 1n))
    const events = upcastRecordedMessages(stored, schema?.versioning)
    return { currentStreamVersion, events, streamExists: currentStreamVersion > 0n }
  }

  /**
   * The version is compared, the entries are accepted and the stream's indexes noted in one go, before anything is awaited: appends are
   * accepted at the call. So of two who expect the same version one gets it, however many streams there are, and without a lock.
   */
  async function append(name: string, events: Event[], { expectedStreamVersion, schema }: Appending = {}) {
    const before = versionOf(name)
    assertExpectedVersionMatchesCurrent(before, expectedStreamVersion, 0n)
    const stored = downcastRecordedMessages(events, schema?.versioning) as StoredEvent[]
    const first = wal.lastIndex + 1
    const headers = { stream: name }
    const committed = wal.appendEntries(stored.map(data => ({ data, headers })))
    for (let index = first; index <= wal.lastIndex; index++) note(name, index)
    await committed
    return { nextExpectedStreamVersion: before + BigInt(events.length), createdNewStream: before === 0n }
  }

  const store = {
    wal,
    readStream: read,
    appendToStream: append,
    async aggregateStream(name: string, options: Aggregation) {
      const { events, streamExists } = await read(name, options.read)
      // That of the state, which `to` may have taken from the past.
      const currentStreamVersion = events.at(-1)?.metadata.streamPosition ?? options.read?.from ?? 0n
      return { currentStreamVersion, state: events.reduce(options.evolve, options.initialState()), streamExists }
    },
    streamExists: async (name: string) => versionOf(name) > 0n,
    close: () => wal.close(),
  }
  // emmett's own types follow what the events are; the store hands on what it has stored.
  return store as unknown as WalrusEventStore
}

function eventOf(streamName: string, { index, data }: Entry<StoredEvent>, streamPosition: bigint): Stored {
  const own = { streamName, messageId: String(index), streamPosition, globalPosition: BigInt(index) }
  return { ...data, kind: 'Event', metadata: { ...data.metadata, ...own } }
}
