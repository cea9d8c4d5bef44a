import { existsSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { basename } from 'node:path'
import { pipeline } from 'node:stream/promises'
import { jetstreamManager, type StreamConfig } from '@nats-io/jetstream'
import type { NatsConnection } from '@nats-io/transport-node'
import { firstValueFrom } from 'rxjs'
import { beforeAll, describe, expect, it } from 'vitest'
import type { WalBase } from '../../src/common/types/log.js'
import { openJetStreamWal } from '../../src/extensions/jetstream/index.js'
import { json, text } from '../../src/index.js'
import { scanLog } from '../../src/rxjs.js'
import { fakeLogger } from '../helpers/fake-logger.js'
import { openFollower, openWriter, startServer } from '../helpers/jetstream/logs.js'
import { NatsServer } from '../helpers/jetstream/server.js'
import { fromRoot } from '../helpers/project.js'
import { spawnSync } from '../helpers/sync-process.js'
import { rebuildAmounts } from './start-mark.js'

/**
 * The settings and messages of a log's JetStream stream and its buckets, as a release stores them. Never regenerate
 * them: for another layout, add a folder with WALRUS_GOLDEN=write.
 */
const LOGS = [
  {
    writer: 'has closed',
    folder: fromRoot('test', 'golden', 'format-0.1-jetstream'),
    write: writeAndClose,
    entryIds: ['2-1-247880449e18305e', '8-2-e0e2ec07bebcea6c'],
    viewIndex: 7,
  },
  {
    writer: 'was killed',
    folder: fromRoot('test', 'golden', 'format-0.1-jetstream-killed'),
    write: writeAndKill,
    entryIds: ['2-1-2bf8b0998a2b2479', '8-1-2bf8b0998a2b2479'],
    viewIndex: 3,
  },
]
type GoldenLog = (typeof LOGS)[number]

/** Splits a batch and a snapshot of a few kilobytes into several messages. */
const SERVER = { maxPayload: '4KB' }
const LARGE = ['x', 'y', 'z'].map(letter => letter.repeat(1500))

interface GoldenStream {
  config: StreamConfig
  /** `data` is base64. The sequences have gaps, where messages were purged or overwritten. */
  messages: { seq: number; subject: string; data: string }[]
}

function queryView(wal: WalBase<string>): Promise<string[]> {
  const view = { initial: (): string[] => [], encoding: json<string[]>(), revision: 1 }
  return firstValueFrom(
    scanLog(wal, 'all.v1', { ...view, evolve: (all, data) => [...all, data], onDelete: all => all }),
  )
}

async function writeAndClose(server: NatsServer): Promise<void> {
  const connection = await server.connect()
  const open = () => openJetStreamWal(connection, 'golden', { encoding: text() })
  const first = await open()
  await first.append('trimmed', { producer: { id: 'early', sequence: 3 } })
  await first.append('first', { key: 'kept', headers: { h: '1' } })
  await first.append('old', { key: 'gone' })
  await first.close()

  const second = await open()
  await second.appendBatch(LARGE, { producer: { id: 'source', sequence: 7 } })
  await second.deleteKey('gone', 'tombstone')
  await queryView(second)
  await second.consumer('mail.out').checkpoint(3)
  await second.truncateBefore(2, { keepHeld: false })
  await second.append('second', { key: 'kept' })
  await second.close()
}

/** Leaves the same entries. */
function writeAndKill(server: NatsServer): void {
  expect(runWriter('write-killed-jetstream.mjs', server)).toMatchObject({ signal: 'SIGKILL' })
}

/** WALRUS_GOLDEN_DIST is the build of the release that writes the log. */
function runWriter(script: string, { port }: NatsServer) {
  const program = fromRoot('test', 'golden', script)
  const args = [program, process.env['WALRUS_GOLDEN_DIST']!, `127.0.0.1:${port}`]
  const { status, signal, error } = spawnSync(process.execPath, args, { stdio: 'inherit' })
  expect(error).toBeUndefined()
  return { status, signal }
}

async function save(connection: NatsConnection, folder: string, stream: string): Promise<void> {
  const { streams } = await jetstreamManager(connection)
  const { config, state } = await streams.info(stream)
  const messages: GoldenStream['messages'] = []
  for (let seq = state.first_seq; seq <= state.last_seq; seq++) {
    const message = await streams.getMessage(stream, { seq })
    if (message !== null)
      messages.push({ seq, subject: message.subject, data: Buffer.from(message.data).toString('base64') })
  }
  writeFileSync(`${folder}/${stream}.json`, `${JSON.stringify({ config, messages }, null, 2)}\n`)
}

/** Frames name sequences, so each gap is filled with a message that is then deleted. */
async function load(connection: NatsConnection, folder: string, stream: string): Promise<void> {
  const { config, messages }: GoldenStream = JSON.parse(readFileSync(`${folder}/${stream}.json`, 'utf8'))
  const manager = await jetstreamManager(connection)
  const client = manager.jetstream()
  await manager.streams.add({ ...config, deny_delete: false })
  let lastSeq = 0
  for (const { seq, subject, data } of messages) {
    while (++lastSeq < seq) await manager.streams.deleteMessage(stream, (await client.publish(subject)).seq, false)
    expect(await client.publish(subject, Buffer.from(data, 'base64'))).toMatchObject({ seq })
  }
  await manager.streams.update(stream, config)
}

async function writeIfNew({ folder, write }: { folder: string; write(server: NatsServer): unknown }): Promise<void> {
  if (process.env['WALRUS_GOLDEN'] !== 'write' || existsSync(folder)) return
  const server = await NatsServer.start(SERVER)
  await write(server)
  const connection = await server.connect()
  mkdirSync(folder)
  const { streams } = await jetstreamManager(connection)
  for await (const stream of streams.names()) await save(connection, folder, stream)
  await server.remove()
}

async function startWith({ folder }: { folder: string }): Promise<NatsConnection> {
  const { nc } = await startServer(SERVER)
  for (const file of readdirSync(folder)) await load(nc, folder, basename(file, '.json'))
  return nc
}

async function expectContents(log: WalBase<string>, { entryIds, viewIndex }: GoldenLog): Promise<void> {
  expect(await log.replay().toArray()).toMatchObject([
    { index: 2, key: 'kept', version: 1, headers: { h: '1' }, data: 'first' },
    { index: 3, key: 'gone', version: 1, data: 'old' },
    ...LARGE.map((data, i) => ({ index: 4 + i, data })),
    { index: 7, key: 'gone', version: 2, firstVersion: 3, data: 'tombstone' },
    { index: 8, key: 'kept', version: 2, data: 'second' },
  ])
  expect([await log.entryId(2), await log.entryId(8)]).toEqual(entryIds)
  expect([await log.lastSequence('early'), await log.lastSequence('source')]).toEqual([3n, 7n])
  const checkpoints = Object.fromEntries(log.consumers().map(({ name, checkpointIndex }) => [name, checkpointIndex]))
  expect(checkpoints).toEqual({ 'mail.out': 3, 'walrus.view.all.v1': viewIndex })
  expect((await log.verify()).findings).toEqual([])
  // Only the snapshot has the first entry.
  expect(await queryView(log)).toEqual(['trimmed', 'first', 'old', ...LARGE, 'second'])
}

describe.each(LOGS)('a log in JetStream whose writer of release 0.1 $writer', golden => {
  beforeAll(() => writeIfNew(golden))

  it('is whole for a follower', async () => {
    const { logger, lines } = fakeLogger()
    await expectContents(await openFollower(await startWith(golden), 'golden', { logger }), golden)
    expect(lines.filter(({ message }) => message === 'snapshot skipped')).toEqual([])
  })

  it.each([
    { successor: 'takes over', options: { takeOver: true } },
    { successor: 'waits as a standby', options: { takeOver: false, lockTimeoutMs: Infinity } },
  ])('continues with its keys and its consumer under a writer that $successor', async ({ options }) => {
    const wal = await openWriter(await startWith(golden), 'golden', options)
    await expectContents(wal, golden)
    expect(await wal.append('third', { key: 'kept', expectedVersion: 2 })).toBe(9)

    const delivered: number[] = []
    const consumer = wal.consumer('mail.out')
    const running = consumer.run(entries => void delivered.push(...entries.map(({ index }) => index)))
    await Promise.race([running, consumer.waitForProcessed(9)])
    await consumer.close()
    expect(delivered).toEqual([4, 5, 6, 7, 8, 9])
  })
})

describe('a log in JetStream with the facts and the mark of release 0.2', () => {
  const golden = {
    folder: fromRoot('test', 'golden', 'format-0.2-jetstream'),
    write: (server: NatsServer) => expect(runWriter('write-marks-jetstream.mjs', server).status).toBe(0),
  }
  beforeAll(() => writeIfNew(golden))

  it('has every entry, and holds them for a consumer without a checkpoint', async () => {
    const wal = await openWriter(await startWith(golden), 'golden', { takeOver: true })
    expect(await wal.replay().toArray()).toMatchObject([{ data: 'first' }, { data: 'second' }])
    expect(await queryView(wal)).toEqual(['first', 'second'])
    await expect(wal.truncateBefore(2)).rejects.toThrow("consumer 'mail.out'")
  })

  it('is still an event store', async () => {
    const options = { takeOver: true, retention: { maxBytes: 2 ** 20 } }
    await expect(openWriter(await startWith(golden), 'golden', options)).rejects.toThrow('is an event store')
  })
})

describe('a log in JetStream with the ids and times of release 0.3', () => {
  const golden = {
    folder: fromRoot('test', 'golden', 'format-0.3-jetstream'),
    write: (server: NatsServer) => expect(runWriter('write-ids-jetstream.mjs', server).status).toBe(0),
  }
  beforeAll(() => writeIfNew(golden))

  it('skips a stored record, and refuses a deleted one', async () => {
    const wal = await openWriter(await startWith(golden), 'golden', { takeOver: true })
    const store = (year: string) =>
      pipeline([year], wal.writable({ uniqueBy: year => year, timeOf: year => Date.UTC(Number(year)) }))
    await expect(store('2000')).rejects.toMatchObject({ code: 'WAL_TRUNCATED' })
    await store('2020')
    await store('2021')
    expect(await wal.replay().toArray()).toMatchObject([{ data: '2020' }, { data: '2021' }])
    expect(await queryView(wal)).toEqual(['2000', '2020', '2021'])
  })
})

describe('a log in JetStream in which release 0.3 has recorded the start of a read model', () => {
  const golden = {
    folder: fromRoot('test', 'golden', 'format-0.3-jetstream-start'),
    write: (server: NatsServer) => expect(runWriter('write-start-jetstream.mjs', server).status).toBe(0),
  }
  beforeAll(() => writeIfNew(golden))

  it('rebuilds the lost read model while the log has its first entry', async () => {
    const wal = await openWriter(await startWith(golden), 'golden', { takeOver: true })
    expect(await rebuildAmounts(wal)).toBe(3 + 4 + 5)
  })

  it('refuses a rebuild without that entry until deleteConsumer()', async () => {
    const wal = await openWriter(await startWith(golden), 'golden', { takeOver: true })
    await wal.truncateBefore(4)
    await expect(rebuildAmounts(wal)).rejects.toMatchObject({ code: 'WAL_TRUNCATED' })

    await wal.deleteConsumer('amounts')
    expect(await rebuildAmounts(wal)).toBe(4 + 5)
  })
})
