import * as fs from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { gzipSync } from 'node:zlib'
import { expect, onTestFinished, vi } from 'vitest'
import { type FilesReport, type FollowFilesOptions, followFiles } from '../../../src/extensions/files/index.js'
import { Inventory } from '../../../src/extensions/files/inventory.js'
import { openWal, text, type Wal } from '../../../src/index.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

export const ALL = { name: 'all', match: /./ }
export const NEVER_SETTLES = { settleMs: 600_000 }

export const rotations = {
  rename: fs.renameSync,
  compress(file: string, rotated: string) {
    fs.writeFileSync(`${rotated}.gz`, gzipSync(fs.readFileSync(file)))
    fs.rmSync(file)
  },
  copytruncate(file: string, rotated: string) {
    fs.writeFileSync(rotated, fs.readFileSync(file))
    fs.truncateSync(file)
  },
}

export const lines = (name: string, count: number) =>
  Array.from({ length: count }, (_, i) => `${name} ${i} ......\n`).join('')
export const reasons = ({ unread }: FilesReport) => unread.map(file => [file.reason, file.isRefused])
export const eventually = (check: () => unknown) => vi.waitFor(check, { timeout: 60_000, interval: 10 })

export async function storedIn(wal: Wal<unknown>): Promise<unknown[]> {
  return (await wal.replay().toArray()).map(entry => entry.data)
}

/** An empty folder, and a text log beside it. */
export async function setUp(options: object = {}) {
  const root = tempDirectory('files')
  onTestFinished(() => fs.rmSync(root, { recursive: true }))
  const inbox = join(root, 'inbox')
  fs.mkdirSync(inbox)
  const { logger, lines: logged } = fakeLogger()

  async function open(name: string, more: object = {}) {
    const wal = (await openWal(join(root, name), { encoding: text(), logger, ...options, ...more })) as Wal<unknown>
    // Some tests end with a full or a crashed log.
    onTestFinished(() => wal.close().catch(() => undefined))
    return wal
  }
  const wal = await open('log')

  return {
    root,
    inbox,
    wal,
    open,
    path: (name: string) => join(inbox, name),
    stored: () => storedIn(wal),
    logged,
    warnings: () => logged.filter(line => line.level === 'warn' && 'path' in line).map(line => line.message),

    /** One call with `once`, for which every file has settled. */
    async run(more?: Partial<FollowFilesOptions>, log = wal) {
      await sleep(3)
      return followFiles(log, inbox, { ...ALL, once: true, settleMs: 1e-3, ...more })
    },

    /** Resolves once the running call has begun and completed another scan. */
    async scanned() {
      const endOfScan = vi.spyOn(Inventory.prototype, 'noteMissing')
      await eventually(() => expect(endOfScan.mock.calls.length).toBeGreaterThan(1))
      endOfScan.mockRestore()
    },

    /** Starts a call, and returns a function that ends it. */
    follow(more?: Partial<FollowFilesOptions>) {
      const stop = new AbortController()
      const following = followFiles(wal, inbox, {
        ...ALL,
        pollIntervalMs: 10,
        settleMs: 50,
        signal: stop.signal,
        ...more,
      })
      const end = () => {
        stop.abort()
        return following
      }
      onTestFinished(async () => void (await end()))
      return end
    },
  }
}
