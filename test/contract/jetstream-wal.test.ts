import type { NatsConnection } from '@nats-io/transport-node'
import { afterAll, beforeAll, beforeEach, describe, expect, it } from 'vitest'
import { jetStreamFixture } from '../jetstream/fixture.js'
import { NatsServer, NO_SERVER, natsServer } from '../jetstream/server.js'
import { abortSuite } from './abort-suite.js'
import { appendSuite } from './append-suite.js'
import { closeSuite } from './close-suite.js'
import { eventSuite } from './event-suite.js'
import { followSuite, idleCursorSuite } from './follow-suite.js'
import { headersSuite } from './headers-suite.js'
import { markerSuite } from './marker-suite.js'
import { pressureSuite } from './pressure-suite.js'
import { readSuite } from './read-suite.js'
import { reverseSuite } from './reverse-suite.js'
import { rotationSuite } from './rotation-suite.js'
import { sideBySideSuite } from './side-by-side-suite.js'
import { truncateSuite } from './truncate-suite.js'
import { watermarkSuite } from './watermark-suite.js'

/** What a log on a cluster does not do, and the tests of it by title. Every other test of the suites is run on it. */
const skips: Readonly<Record<string, readonly string[]>> = {
  'it has no sync policy of its own: what an acknowledgement means is the servers’ setting': [
    'an entry is committed once the system has it, durable within the interval of the first unsynced commit',
    'sync() makes durable what is committed',
    'waitForDurable() makes durable what is committed',
    'sealing makes durable what is committed',
    'closing makes durable what is committed',
    "'finish' comes after durability, whatever the policy but 'never'",
    'a subscriber that throws harms nobody',
  ],
  'it has no files, and its disk is no simulated one': [
    'an entry that is written counts for nothing before it is synced',
    'what an append has resolved survives the power cut that follows',
    'appends go on while the sync runs',
    'what is written while a sync takes longer than the interval becomes durable too',
    'a failed background sync fails the log: both marks fall to durable',
    'a power cut takes from the end only what was acknowledged since the last sync',
    'no append causes a sync, however long it takes',
    'truncateAfter makes durable what it keeps',
    'an idle sync() syncs nothing',
    'never accepts more than the mark and one chunk, and finishes durable',
    'that finds no space leaves the log going on in the old segment, and is tried again',
    'whose name or directory sync fails: the log is failed, and comes back with everything',
    'hears what opening found',
    'that throws harms nobody',
    'commits and syncs what was accepted',
    'whose sync fails rejects with WAL_FAILED, frees the lock, and can be tried no more',
    'leaves no file open',
    'after a failed write last and committed fall to durable, all waiters get WAL_FAILED with the cause',
  ],
  'JETSTREAM_UNSUPPORTED.always: it has no segments, and so no rotation': [
    '1 cursors of different speeds see every entry once, in order',
    '10 cursors of different speeds see every entry once, in order',
    '100 cursors of different speeds see every entry once, in order',
    'by entries: exactly as many, whatever the commits; a batch is never cut',
    'by bytes used, softly: at least one entry, and no more than the limit',
    'by age, counted from the creation of the segment, not of an empty one',
    'by age goes on after a reopening with the age the segment has',
    'by a trigger with subscribe, which is left when the log is closed',
    'by a trigger that is an AsyncIterable, which is left when the log is closed',
    'explicit: resolves with what was sealed, undefined for an empty segment',
    'explicit: what was accepted before goes into the old segment, what comes later into the new one',
    'many at once seal what there is to seal',
    'survives a reopening: sealed segments stay as they are',
    'each says what happened',
    'a listener may append, rotate and close',
    'carry the payload of the events, with the directory',
    'makes n the first index, removes what lies wholly below, and survives a reopening',
    'to 1000 empties the log',
    'to 3 empties the log',
    'to 1 empties the log',
    'of a log nobody wrote to changes nothing; reopening it is clean',
    'afterwards rotate is WAL_CLOSED',
    'what can be told without the files is told still',
    'with everything under way at once every promise settles, and the log reopens',
  ],
  'JETSTREAM_UNSUPPORTED.uncached: only what is in memory can be had without waiting': [
    'find what a reopened log holds',
  ],
  'each reader and each wait has what is its own': [
    'a chunk is the reader’s own array; entries of bytes in it may be shared, and cannot be changed',
    'waits for indexes of one commit share one promise',
  ],
}

const titles = Object.values(skips).flat()
const skipped = new Set<string>()

it.runIf(process.env['CI'] !== undefined)('CI has a server', () => expect(natsServer, NO_SERVER).toBeDefined())

describe.skipIf(natsServer === undefined)(`a log on a cluster (${natsServer ? 'nats-server' : NO_SERVER})`, () => {
  let server: NatsServer
  let connection: NatsConnection
  beforeAll(async () => {
    server = await NatsServer.start()
    connection = await server.connect()
  })
  afterAll(async () => {
    await connection.close()
    await server.remove()
  })
  beforeEach(context => {
    if (!titles.includes(context.task.name)) return
    skipped.add(context.task.name)
    context.skip()
  })
  afterAll(() => expect([...skipped].sort()).toEqual([...titles].sort()))

  const world = () => jetStreamFixture(connection)
  const byTheClock = [appendSuite, headersSuite, readSuite, sideBySideSuite, followSuite, idleCursorSuite]
  const held = [watermarkSuite, pressureSuite, rotationSuite, eventSuite, truncateSuite, abortSuite, closeSuite]
  for (const suite of [...byTheClock, ...held, markerSuite, reverseSuite]) suite(world)
})
