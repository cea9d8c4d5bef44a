import { rmSync } from 'node:fs'
import { firstValueFrom } from 'rxjs'
import { describe, expect, onTestFinished, test } from 'vitest'
import { trimWal } from '../../src/extensions/admin/trim.js'
import { directoryStore, shipWal } from '../../src/extensions/ship/index.js'
import { aggregates, followWal, snapshotStore, text, type Wal, type WalError } from '../../src/index.js'
import { scanLog } from '../../src/rxjs.js'
import { consumerAt, KEEP_HELD } from '../helpers/consumers/keep-held.js'
import type { Fixture, FixtureFactory } from '../helpers/log-fixture.js'
import { tempDirectory } from '../helpers/temp-directory.js'

const COUNT = { initial: () => 0, evolve: (count: number) => count + 1 }

async function ship(log: Parameters<typeof shipWal>[0]): Promise<void> {
  const archive = tempDirectory('holds')
  onTestFinished(() => rmSync(archive, { recursive: true }))
  const shipper = await shipWal(log, directoryStore(archive))
  await shipper.flush()
  await shipper.close()
}

/** Each gets as far as entry 2, and then stops. */
const READERS = {
  'a consumer': wal => consumerAt(wal, 2),
  'a view': wal => firstValueFrom(scanLog(wal, 'count', COUNT)),
  async "a follower's view"(wal) {
    await using follower = await followWal(wal.directory, { encoding: text() })
    await firstValueFrom(scanLog(follower, 'count', { ...COUNT, directory: `${wal.directory}/elsewhere` }))
  },
  "the writer's shipper": ship,
  async 'a separate shipper'(wal) {
    await using follower = await followWal(wal.directory, { encoding: text() })
    await ship(follower)
  },
  'a snapshot store': wal => snapshotStore(`${wal.directory}/snapshots/state`).save(wal, 2, 'state'),
  async 'aggregates()'(wal) {
    await aggregates(wal, COUNT).load('early')
    await wal.deleteKey('early', 'closed')
  },
} satisfies Record<string, (wal: Wal<string>) => Promise<unknown>>

/** Each tries to delete the entries before 6. */
const DELETERS = {
  'a limit': async ({ open }) => (await open({ retention: { maxSegments: 2 } })).close(),
  'truncateBefore()': fixture => truncate(fixture, undefined),
  'keepHeld: true': fixture => truncate(fixture, true),
  trim: ({ directory }) => trimWal(directory, { before: 6 }),
  'keepHeld: false': fixture => truncate(fixture, false),
  'trim --force': ({ directory }) => trimWal(directory, { before: 6, force: true }),
} satisfies Record<string, (fixture: Fixture) => Promise<unknown>>

/** The columns are in the order of DELETERS. */
const TABLE: Record<keyof typeof READERS, ('keeps' | 'refuses' | 'deletes')[]> = {
  'a consumer': ['keeps', 'refuses', 'keeps', 'keeps', 'deletes', 'deletes'],
  'a view': ['keeps', 'refuses', 'keeps', 'keeps', 'refuses', 'keeps'],
  "a follower's view": ['keeps', 'refuses', 'keeps', 'keeps', 'deletes', 'keeps'],
  "the writer's shipper": ['keeps', 'refuses', 'keeps', 'keeps', 'deletes', 'deletes'],
  'a separate shipper': ['deletes', 'refuses', 'keeps', 'keeps', 'deletes', 'deletes'],
  'a snapshot store': ['keeps', 'refuses', 'keeps', 'keeps', 'deletes', 'keeps'],
  'aggregates()': ['refuses', 'refuses', 'keeps', 'refuses', 'deletes', 'deletes'],
}
const NEEDS_FILES = /shipper|follower|limit|trim/

async function truncate({ open }: Fixture, keepHeld: boolean | undefined): Promise<void> {
  await using wal = await open()
  await wal.truncateBefore(6, { keepHeld })
}

export function holdsTableSuite(createFixture: FixtureFactory): void {
  const { hasFiles = true } = createFixture
  const applies = ([name]: [string, unknown]) => hasFiles || !NEEDS_FILES.test(name)

  async function logWith(read: (wal: Wal<string>) => Promise<unknown>) {
    const fixture = createFixture()
    await using wal = await fixture.open()
    for (const data of 'ab') await wal.append(data, { key: 'early' })
    await read(wal)
    const neededFrom = wal.lastIndex + 1
    while (wal.lastIndex < 6) {
      if (hasFiles) await wal.rotate()
      await wal.append('later', { key: 'late' })
    }
    if (hasFiles) await wal.rotate()
    return { fixture, neededFrom }
  }

  describe.each(Object.entries(READERS).filter(applies))('the hold of %s', (reader, read) => {
    const outcomes = TABLE[reader as keyof typeof READERS]
    const cells = Object.entries(DELETERS).map(([name, remove], column) => ({
      name,
      remove,
      outcome: outcomes[column],
    }))

    test.each(cells.filter(cell => applies([cell.name, cell])))('$name $outcome', async ({ remove, outcome }) => {
      const { fixture, neededFrom } = await logWith(read)
      const code = await remove(fixture).then(
        () => undefined,
        (error: WalError) => error.code,
      )
      const { firstIndex } = await fixture.open()

      if (outcome === 'refuses') expect([code, firstIndex]).toEqual([expect.stringMatching(/UNSUPPORTED|OPTION/), 1])
      else expect([code, firstIndex]).toEqual([undefined, outcome === 'keeps' ? neededFrom : 6])
    })
  })

  test('an event store does not hold its entries without a key', async () => {
    const wal = await createFixture().open()
    await wal.append('note')
    await aggregates(wal, COUNT).update('account', () => ['opened'])
    await wal.truncateBefore(3, KEEP_HELD)
    expect(wal.firstIndex).toBe(2)
  })

  test.each([undefined, true])(
    'close() waits for the truncation of an event store, with keepHeld %s',
    async keepHeld => {
      const { fixture, neededFrom } = await logWith(READERS['aggregates()'])
      const wal = await fixture.open()
      await Promise.all([wal.truncateBefore(neededFrom, { keepHeld }), wal.close()])
      expect((await fixture.open()).firstIndex).toBe(neededFrom)
    },
  )

  test('truncateBefore() refuses live events in the same tick as the first aggregates()', async () => {
    const wal = await createFixture().open()
    for (const data of 'ab') await wal.append(data, { key: 'account' })
    const counts = aggregates(wal, COUNT)
    await expect(wal.truncateBefore(2)).rejects.toMatchObject({ code: 'WAL_UNSUPPORTED' })
    expect((await counts.load('account')).state).toBe(2)
  })

  test('a log that has had retention refuses aggregates(), and opens with retention again', async () => {
    const { open } = createFixture()
    const service = await open({ retention: { maxAgeMs: 1e9 } })
    await service.append('reading', { key: 'sensor' })
    await service.close()

    const script = await open()
    expect(() => aggregates(script, COUNT)).toThrow(/a program has opened .* with 'retention'/)
    await script.close()
    expect((await open({ retention: { maxAgeMs: 1e9 } })).lastIndex).toBe(1)
  })

  test('a new log accepts aggregates() once retention is removed', async () => {
    const { open } = createFixture()
    await (await open({ retention: { maxAgeMs: 1e9 } })).close()
    expect(await aggregates(await open(), COUNT).update('account', () => ['opened'])).toMatchObject({ state: 1 })
  })

  test('truncateBefore() waits for a running consumer that is behind', async () => {
    const wal = await createFixture().open()
    const consumer = wal.consumer('mailer')
    const received: string[] = []
    const running = consumer.run(async entries => {
      await new Promise(resolve => setTimeout(resolve, 20))
      received.push(...entries.map(({ data }) => data))
    })
    await wal.append('order')
    await wal.truncateBefore(await wal.append('snapshot'))
    expect([wal.firstIndex, received[0]]).toEqual([2, 'order'])
    await Promise.all([consumer.stop(), running])
  })
}
