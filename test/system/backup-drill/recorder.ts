// Two views hash every entry of a tiny bounded log. One saves each millisecond, and the other only when the log is full.
import assert from 'node:assert/strict'
import { pipeline } from 'node:stream/promises'
import { setTimeout as sleep } from 'node:timers/promises'
import { firstValueFrom, lastValueFrom } from 'rxjs'
import type { FileSystem } from '../../../src/common/backend/file-system.js'
import { viewOfHold } from '../../../src/common/hold-kind.js'
import { json, openWal, type Wal, type WalOptions } from '../../../src/index.js'
import { verifyWal } from '../../../src/integrity/verify.js'
import { scanLog } from '../../../src/rxjs.js'
import { listSnapshots } from '../../../src/segments/snapshots/snapshot-folder.js'

type Reading = { n: number; padding: string }

const SAVE_INTERVALS = { fast: 1, lazy: 3_600_000 }
const logger = { debug() {}, info() {}, warn() {}, error() {} }
const mix = (hash: number, n: number) => (Math.imul(hash, 31) + n) | 0

export function openRecorder(path: string, options: Pick<WalOptions, 'fileSystem' | 'sync' | 'createIfMissing'>) {
  const retention = { maxBytes: 256 * 1024, deleteConsumed: true, holdForConsumers: Object.keys(SAVE_INTERVALS) }
  return openWal(path, { encoding: json<Reading>(), retention, logger, highWaterMark: 16_384, ...options })
}

function viewsOf(wal: Wal<Reading>) {
  return Object.entries(SAVE_INTERVALS).map(([name, saveIntervalMs]) =>
    scanLog(wal, name, { initial: () => 0, evolve: (hash, { n }) => mix(hash, n), revision: 1, saveIntervalMs }),
  )
}

/** Runs until the log fails. */
export function record(wal: Wal<Reading>, pause: () => Promise<unknown>): Promise<unknown> {
  async function* readings() {
    for (let n = wal.lastIndex + 1; ; n++) {
      yield { n, padding: 'x'.repeat(2000) }
      if (n % 4 === 0) await pause()
    }
  }
  return Promise.all([pipeline(readings, wal.writable()), ...viewsOf(wal).map(view => lastValueFrom(view))])
}

export async function assertExact(path: string, acknowledged: number, fileSystem: FileSystem): Promise<void> {
  assert.deepEqual((await verifyWal(path, { fileSystem })).findings, [])
  const wal = await openRecorder(path, { fileSystem, createIfMissing: false })
  try {
    assert(wal.lastIndex >= acknowledged, 'acknowledged entries are missing')
    for (const { name, checkpointIndex } of wal.consumers()) {
      const [newest] = await listSnapshots(fileSystem, path, viewOfHold(name) ?? name)
      assert(checkpointIndex <= (newest?.index ?? 0), 'a hold is ahead of its snapshot')
    }

    // Gives retention the chance to run before the views start.
    await sleep(5)
    let expected = 0
    for (let n = 1; n <= wal.lastIndex; n++) expected = mix(expected, n)
    for (const view of viewsOf(wal)) assert.equal(await firstValueFrom(view), expected)
  } finally {
    await wal.close()
  }
}
