import { randomUUID } from 'node:crypto'
import { join } from 'node:path'
import type { NatsConnection } from '@nats-io/transport-node'
import { followWal, openWal, text, type Wal, type WalOptions, type WalReader } from '../../src/index.js'
import { followJetStreamWal, openJetStreamWal } from '../../src/jetstream/index.js'
import { directoryStore, restoreWal, shipWal, type WalShipper } from '../../src/ship/index.js'
import { MemoryStorage, type MemoryWal, openMemoryWal } from '../../src/testing/index.js'
import type { Backend } from './runner.js'

const encoding = text()

export function memoryBackend(): Backend {
  const storage = new MemoryStorage()
  const { fileSystem } = storage
  let wal: MemoryWal<string>
  return {
    scratch: '/',
    fileSystem,
    open: async ({ writerThread: _, ...options }) => (wal = await openMemoryWal({ ...options, encoding, storage })),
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
    unsupported: ['appendSync', 'rotate', 'getSync'],
    open: ({ highWaterMark }) =>
      openJetStreamWal(connection, name, { encoding, durability: 'disk', highWaterMark: highWaterMark! }),
    follow: () => followJetStreamWal(connection, name, { encoding }),
  }
}

/** A file log that ships continuously. Every comparison also restores the archive and checks the result. */
export function archiveBackend(root: string): Backend {
  const store = directoryStore(join(root, 'archive'))
  let shipper: WalShipper
  return {
    scratch: root,
    async open(options: WalOptions): Promise<Wal<string>> {
      const wal = await openWal(join(root, 'log'), { ...options, encoding })
      shipper = await shipWal(wal, store, { intervalMs: 5, retentionGraceMs: 0 })
      return wal
    },
    async restore(): Promise<WalReader<string>> {
      await shipper.flush()
      const { directory } = await restoreWal(store, join(root, randomUUID()))
      return openWal(directory, { encoding })
    },
  }
}
