import { randomUUID } from 'node:crypto'
import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import type { NatsConnection } from '@nats-io/transport-node'
import { followJetStreamWal, openJetStreamWal } from '../../../src/extensions/jetstream/index.js'
import { directoryStore, restoreWal, shipWal, type WalShipper } from '../../../src/extensions/ship/index.js'
import { MemoryStorage, type MemoryWal, openMemoryWal } from '../../../src/extensions/testing/index.js'
import { followWal, openWal, text } from '../../../src/index.js'
import type { Backend } from './runner.js'

const encoding = text()

export function memoryBackend(): Backend {
  const storage = new MemoryStorage()
  const { fileSystem } = storage
  let wal: MemoryWal<string>
  return {
    scratch: '/',
    fileSystem,
    open: async options => (wal = await openMemoryWal({ ...options, encoding, storage })),
    follow: () => followWal(wal.directory, { encoding, fileSystem, pollIntervalMs: 2 }),
    setDisk: state => wal.setDisk(state),
  }
}

/** Stores the log in `root`/log. */
export function fileBackend(root: string): Backend {
  const directory = join(root, 'log')
  return {
    scratch: root,
    open: options => openWal(directory, { ...options, encoding }),
    follow: () => followWal(directory, { encoding }),
  }
}

export function jetStreamBackend(root: string, connection: NatsConnection): Backend {
  const name = `fuzz-${randomUUID()}`
  return {
    scratch: root,
    // A new consumer fixes its start only once the server has answered that there is no checkpoint.
    unsupported: ['newConsumer', 'rotate', 'getSync', 'compact', 'erase', 'truncateAfter', 'reset'],
    open: ({ highWaterMark }) =>
      openJetStreamWal(connection, name, { encoding, durability: 'disk', lockTimeoutMs: 0, highWaterMark }),
    follow: () => followJetStreamWal(connection, name, { encoding }),
  }
}

/**
 * A file log that ships continuously. Every comparison checks a restore. Between programs it fails over, in turn by a
 * takeover and by a promotion.
 */
export function archiveBackend(root: string): Backend {
  mkdirSync(join(root, 'archive'), { recursive: true })
  const store = directoryStore(join(root, 'archive'))
  const newDirectory = () => join(root, randomUUID())
  let directory = newDirectory()
  let takeOver = false
  let shipper: WalShipper
  return {
    scratch: root,
    async open(options) {
      const wal = await openWal(directory, { ...options, encoding })
      shipper = await shipWal(wal, store, { intervalMs: 5, retentionGraceMs: 0, objectMaxBytes: 64 << 10, takeOver })
      takeOver = false
      return wal
    },
    async restore() {
      await shipper.flush()
      return openWal((await restoreWal(store, newDirectory())).directory, { encoding })
    },
    async failOver(count) {
      await shipper.close()
      takeOver = count % 2 === 1
      directory = (await restoreWal(store, newDirectory(), { promote: !takeOver })).directory
    },
  }
}
