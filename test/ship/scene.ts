import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterEach, expect } from 'vitest'
import type { Entry, WalOptions } from '../../src/core/types.js'
import { restoreWal } from '../../src/ship/restore.js'
import type { RestoreOptions } from '../../src/ship/restore-types.js'
import type { ShipOptions, WalShipper } from '../../src/ship/ship-types.js'
import { shipWal } from '../../src/ship/ship-wal.js'
import type { ArchiveStore } from '../../src/ship/store.js'
import { type BytesWal, openBytes } from '../helpers/open-log.js'

/** Logs, shippers and directories of one test; all of them are gone behind it. */
export function scene() {
  const open: { close(): Promise<void> }[] = []
  const directories: string[] = []
  const directory = (): string => {
    const made = mkdtempSync(join(tmpdir(), 'walrus-ship-'))
    directories.push(made)
    return made
  }
  afterEach(async () => {
    for (const one of open.splice(0).reverse()) await one.close().catch(() => undefined)
    for (const one of directories.splice(0)) rmSync(one, { recursive: true, force: true })
  })
  return {
    directory,
    async wal(options: WalOptions = {}, path = join(directory(), 'log')): Promise<BytesWal> {
      const wal = await openBytes(path, options)
      open.push(wal)
      return wal
    },
    async ship(wal: BytesWal, store: ArchiveStore, options: ShipOptions = {}): Promise<WalShipper> {
      const shipper = await shipWal(wal, store, { intervalMs: 20, ...options })
      open.push({ close: () => shipper.close({ timeoutMs: 100 }) })
      return shipper
    },
    async restored(store: ArchiveStore, options: RestoreOptions = {}): Promise<BytesWal> {
      const path = join(directory(), 'restored')
      await restoreWal(store, path, options)
      const wal = await openBytes(path)
      open.push(wal)
      return wal
    },
  }
}

export async function fill(wal: BytesWal, count: number, bytes = 100): Promise<void> {
  const all: Promise<number>[] = []
  for (let i = 0; i < count; i++) all.push(wal.append(`${wal.lastIndex + 1}:`.padEnd(bytes, 'x')))
  await Promise.all(all)
}

export async function entriesOf(wal: BytesWal): Promise<Entry<string>[]> {
  const all: Entry<string>[] = []
  for await (const entry of wal.replay()) all.push({ ...entry, data: entry.data.toString() })
  return all
}

/** The same entries, checksums and times included, under the same indexes. */
export async function expectSame(a: BytesWal, b: BytesWal): Promise<void> {
  expect(b.firstIndex).toBe(a.firstIndex)
  expect(b.lastIndex).toBe(a.lastIndex)
  expect(await entriesOf(b)).toEqual(await entriesOf(a))
  expect((await b.verify()).findings).toEqual([])
}
