// For a log within its limits, opening it, waiting and closing it changes no entry, however its directory came to be.
import { createHash } from 'node:crypto'
import { cpSync, existsSync, mkdirSync, readdirSync, rmSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { afterAll, describe, expect, it, onTestFinished } from 'vitest'
import { backupWal, copyWal, repairWal } from '../../../src/extensions/admin/index.js'
import { directoryStore, restoreWal, shipWal } from '../../../src/extensions/ship/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { toBlockEnd } from '../../../src/file-system/block.js'
import type { Wal, WalOptions } from '../../../src/index.js'
import { type Clock, systemClock } from '../../../src/util/clock.js'
import { openLog } from '../../helpers/open-log.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { IS_RELEASE } from '../../helpers/tier.js'

const BATCHES = 100
const BATCH_ENTRIES = 250
const DAY_MS = 86_400_000

/** Turns an open log into the directory `target`. */
type Origin = (wal: Wal<string>, target: string, options: WalOptions) => Promise<unknown>

function closedWithout(deleted?: RegExp): Origin {
  return async (wal, target) => {
    await wal.close()
    cpSync(wal.directory, target, { recursive: true, filter: path => !deleted?.test(path) })
  }
}

function restored(options: { promote?: boolean }): Origin {
  return async (wal, target) => {
    mkdirSync(`${target}-archive`)
    const store = directoryStore(`${target}-archive`)
    const shipper = await shipWal(wal, store)
    await shipper.waitForShipped(wal.lastIndex)
    await shipper.close()
    await restoreWal(store, target, options)
  }
}

const ORIGINS: Record<string, Origin> = {
  'a clean close': closedWithout(),
  // The files of an idle writer are what a kill would leave.
  'a crash': async (wal, target) =>
    cpSync(wal.directory, target, { recursive: true, filter: path => !/lock(-owner)?$/.test(path) }),
  'wal.backup()': (wal, target) => wal.backup(target),
  'backupWal()': (wal, target) => backupWal(wal.directory, target),
  'a restore': restored({}),
  'a promotion': restored({ promote: true }),
  'a repair': async (wal, target) => {
    await wal.close()
    await repairWal(wal.directory, { strategy: 'salvage', dryRun: false, output: target })
  },
  'copyWal()': async (wal, target, { segmentMaxBytes }) => {
    const copy = await openLog(target, { segmentMaxBytes })
    await copyWal(wal, copy).finally(() => copy.close())
  },
  'deleting *.idx': closedWithout(/\.idx$/),
  'deleting *.keys': closedWithout(/\.keys$/),
  'deleting all caches': closedWithout(/(\.idx|\.keys|states)$/),
}

/** Limits that the log only just meets. */
const LIMITS: Record<string, (wal: Wal<string>) => WalOptions['retention']> = {
  maxBytes: wal => ({ maxBytes: tightMaxBytes(wal) }),
  'drop-oldest': wal => ({ maxBytes: tightMaxBytes(wal), whenFull: 'drop-oldest' }),
  maxSegments: wal => ({ maxSegments: wal.segments().length }),
  maxAgeMs: () => ({ maxAgeMs: 30 * DAY_MS }),
  deleteConsumed: () => ({ deleteConsumed: true, holdForConsumers: ['uplink'] }),
}

/** The tenth on top is for what an origin adds: a segment header, and the key table of the segment that was active. */
function tightMaxBytes({ directory }: Wal<string>): number {
  const names = readdirSync(directory).filter(name => /\.(wal|idx|keys)$/.test(name))
  return Math.ceil(1.1 * names.reduce((sum, name) => sum + toBlockEnd(statSync(join(directory, name)).size), 0))
}

async function fill(directory: string, options: WalOptions, keyCount: number): Promise<void> {
  const filled = await openLog(directory, { ...options, sync: 'never' })
  for (let batch = 0; batch < BATCHES; batch++) {
    const numbers = Array.from({ length: BATCH_ENTRIES }, (_, i) => batch * BATCH_ENTRIES + i)
    await filled.appendEntries(
      numbers.map(n => ({
        data: createHash('sha256').update(`${n}`).digest('hex').repeat(3),
        ...(keyCount > 0 && { key: `device-${n % keyCount}` }),
      })),
    )
  }
  if (options.compression === 'gzip') await filled.compact({ compress: true })
  await filled.close()
}

const templates = tempDirectory('retention-templates')
afterAll(() => rmSync(templates, { recursive: true }))

const contentsByTemplate = new Map<string, Awaited<ReturnType<typeof contentsOf>>>()

/** Returns an open log that has no background work left, and its contents. Each kind is filled and read once, and copied. */
async function createLog(directory: string, options: WalOptions, keyCount: number) {
  const template = join(templates, [...Object.values(options), keyCount].join('-'))
  if (!existsSync(template)) await fill(template, options, keyCount)
  cpSync(template, directory, { recursive: true })
  const wal = await openLog(directory, options)
  await wal.append('last')
  if (!contentsByTemplate.has(template)) contentsByTemplate.set(template, await contentsOf(wal))
  return { wal, contents: contentsByTemplate.get(template)! }
}

async function contentsOf(wal: Wal<string>) {
  const hash = createHash('sha256')
  for (const { index, key, data } of await wal.replay().toArray()) hash.update(`${index} ${key} ${data}`)
  return { firstIndex: wal.firstIndex, lastIndex: wal.lastIndex, digest: hash.digest('hex') }
}

/** Lets the grace period and the confirmation of downtime pass in a fraction of a second. */
function fastClock(): Clock {
  const SPEED = 3000
  const [wall, start] = [systemClock.now(), systemClock.monotonic()]
  let elapsedMs = 0
  return {
    now: () => wall + elapsedMs,
    monotonic: () => elapsedMs,
    setTimer(callback, delayMs, options) {
      const fire = () => {
        elapsedMs = Math.round(SPEED * (systemClock.monotonic() - start))
        callback()
      }
      return systemClock.setTimer(fire, delayMs / SPEED, options)
    },
  }
}

const combinations = Object.keys(ORIGINS).flatMap(origin =>
  Object.keys(LIMITS).flatMap(limit =>
    (['none', 'gzip'] as const).flatMap(compression =>
      [10, BATCHES * BATCH_ENTRIES, 0].map(keyCount => ({ origin, limit, compression, keyCount })),
    ),
  ),
)

/** Shares no factor with the size of any dimension, so the sample has every value of each. */
const STRIDE = IS_RELEASE ? 1 : 7

describe('opening a log that is within its limits changes no entry', () => {
  it.each(combinations.filter((_, index) => index % STRIDE === 0))(
    'after $origin, with $limit, compression $compression and $keyCount keys',
    async ({ origin, limit, compression, keyCount }) => {
      const root = tempDirectory('retention')
      onTestFinished(() => rmSync(root, { recursive: true, force: true }))
      const options = { segmentMaxBytes: 512 << 10, compression }
      const target = join(root, 'target')

      const { wal: source, contents: expected } = await createLog(join(root, 'source'), options, keyCount)
      const retention = LIMITS[limit]!(source)
      await ORIGINS[origin]!(source, target, options).finally(() => source.close())

      const wal = await openLog(target, { ...options, retention, clock: fastClock() })
      // Retention waits for the compression of a copy, so the wait must begin after it.
      if (compression === 'gzip') await wal.compact({ compress: true })
      await sleep(150)
      await wal.close()

      const reopened = await openLog(target)
      expect(await contentsOf(reopened).finally(() => reopened.close())).toEqual(expected)
    },
  )
})

it.each(Object.keys(ORIGINS))('maxSegments counts no more segments after %s and a write', async origin => {
  const root = tempDirectory('retention')
  onTestFinished(() => rmSync(root, { recursive: true, force: true }))
  const options = { retention: { maxSegments: 1 } }
  const source = await openLog(join(root, 'source'), options)
  await source.append('first')
  // This seals the segment early, so the next one counts as part of it.
  await source.append('erased', { key: 'a' })
  await source.append('', { key: 'a', deletes: 'key' })
  await source.compact()
  await source.append('second')
  expect(source.segments()).toHaveLength(2)
  await ORIGINS[origin]!(source, join(root, 'target'), options).finally(() => source.close())

  const wal = await openLog(join(root, 'target'), { ...options, clock: fastClock() })
  await wal.append('third')
  await sleep(50)
  await wal.close()
  expect(wal.firstIndex).toBe(1)
})

it('a restored NDJSON log counts no more segments after a restart', async () => {
  const fs = new SimulatedFileSystem()
  const options = { format: 'ndjson', retention: { maxSegments: 1 } } as const
  await using source = await openLog(fs, options)
  await source.append('first')
  await source.backup('/copy')

  for (const data of ['second', 'third']) {
    await using wal = await openLog(fs, { ...options, directory: '/copy', clock: fastClock() })
    await wal.append(data)
    await sleep(50)
    expect(wal.firstIndex).toBe(1)
  }
})
