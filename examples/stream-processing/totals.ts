// What the hosts and the admin tool of the pipeline share: it sums up each customer's orders, in three partitions.
import { connect } from '@nats-io/transport-node'
import { json, type ReadableWal } from 'walrus-wal'
import type { ProcessOptions, StateStore } from 'walrus-wal/state-store'

export type Order = { id: string; cents: number }
/** The cents of each customer. */
export type Totals = Record<string, number>

/** A customer's state is in one partition, so their number must never change. */
export const PARTITIONS = [0, 1, 2]

/** Erasure copies the logs to the next generation. A copy has new entry ids, so its consumer needs a new name too. */
export function namesOf(generation: number, partition: number) {
  const logs = {
    input: `orders-${generation}-${partition}`,
    changelog: `state-${generation}-${partition}`,
    output: `totals-${generation}-${partition}`,
  }
  return { logs, consumer: `totals-${generation}` }
}

export const logOptions = {
  encoding: json(),
  durability: 'disk',
  // Otherwise a host with a wrong generation would start over on empty logs.
  createIfMissing: false,
} as const

export function connectToNats() {
  const servers = (process.env['NATS_SERVERS'] ?? '127.0.0.1:4222,127.0.0.1:4223,127.0.0.1:4224').split(',')
  // A lost machine closes no connections. By default the client takes minutes to notice, and gives up after ten attempts.
  return connect({ servers, pingInterval: 1000, timeout: 2000, maxReconnectAttempts: -1, waitOnFirstConnect: true })
}

export function sumOrders(
  store: StateStore<Totals>,
  input: ReadableWal<unknown>,
  name: string,
  options: Pick<ProcessOptions, 'from' | 'signal'> = {},
): Promise<void> {
  return store.process(
    input as ReadableWal<Order>,
    name,
    ({ key, data }, tx) => {
      const totalCents = (tx.get(key!) ?? 0) + data.cents
      tx.set(key!, totalCents)
      tx.emit({ orderId: data.id, totalCents }, { key })
    },
    {
      ...options,
      onDelete(key, tx) {
        tx.delete(key)
        tx.emit({ type: 'Erased' }, { key, deletes: 'key' })
      },
    },
  )
}
