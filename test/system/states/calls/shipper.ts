import { restoreWal, type WalShipper } from '../../../../src/extensions/ship/index.js'
import { startShipper } from '../../../../src/extensions/ship/shipping/ship-wal.js'
import { SimulatedFileSystem } from '../../../../src/extensions/testing/index.js'
import { MemoryStore } from '../../../helpers/ship/memory-store.js'
import type { Write } from '../oracle.js'
import type { Scene } from '../scene.js'
import { apart, type Rows, together, waitsFor } from './row.js'

interface Shipping {
  shipper: WalShipper
  store: MemoryStore
}

async function ship(scene: Scene): Promise<Shipping> {
  const { wal, clock, disk } = scene
  scene.hasShipper = true
  const store = new MemoryStore()
  const shipper = await startShipper(wal, store, {}, { clock })
  await disk.idle()
  return { shipper, store }
}

/** The archive must have these entries at the instant when `call` resolves. It never has more than the log keeps. */
async function archives({ oracle }: Scene, store: MemoryStore, writes: Write[], call?: Promise<void>): Promise<void> {
  await call
  oracle.claimStored('durable', 'the log of an archive', writes)
  const copy = new MemoryStore(new Map(store.objects))
  oracle.later(async () => {
    const fileSystem = new SimulatedFileSystem()
    await restoreWal(copy, '/copy', { fileSystem })
    await oracle.auditCopy(fileSystem, writes)
  })
}

const committed = (scene: Scene) => [...scene.upTo(scene.wal.committedIndex), ...scene.resolved]

export const SHIPPER = {
  flush: (scene, { shipper, store }) => archives(scene, store, committed(scene), shipper.flush()),
  close: (scene, { shipper, store }) => archives(scene, store, committed(scene), shipper.close()),
  waitForShipped: waitsFor('accepted', (scene, { shipper, store }) => {
    const { index } = scene.newestEntry
    return archives(scene, store, scene.upTo(index), shipper.waitForShipped(index))
  }),
  stats: (scene, { shipper, store }) => archives(scene, store, scene.upTo(shipper.stats().shippedIndex)),
} satisfies Rows<Shipping>

const { flush, close, ...waits } = SHIPPER
export const SHIPPER_CALLS = [...apart('shipper', ship, { flush, close }), together('waits for a shipper', ship, waits)]
