import { execFile } from 'node:child_process'
import { randomUUID } from 'node:crypto'
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import { expect, it, onTestFinished } from 'vitest'
import { followJetStreamWal } from '../../src/extensions/jetstream/index.js'
import { isDeletion, json } from '../../src/index.js'
import { NatsCluster } from '../extensions/jetstream/cluster.js'
import { IS_SOAK } from '../helpers/tier.js'
import { compileExamples } from './compile.js'
import { eventually, PARTITIONS, Rig, serversOf, startServer } from './totals-rig.js'

type Order = { id: string; cents: number }

async function setUp() {
  const cluster = await NatsCluster.start({ running: false })
  onTestFinished(() => cluster.remove())
  for (const name of cluster.names) startServer(cluster, name)
  const compiled = await compileExamples('totals')
  const connection = await cluster.connect()

  const env = { NATS_SERVERS: serversOf(cluster) }
  const admin = (...args: string[]) =>
    promisify(execFile)(process.execPath, [join(compiled, 'stream-processing/totals-admin.js'), ...args], { env })
  const rigOf = (generation: number) =>
    new Rig(join(compiled, 'stream-processing/totals-host.js'), cluster, connection, generation)

  async function read<T>(name: string) {
    await using log = await followJetStreamWal(connection, name, { encoding: json<T>() })
    return await log.replay().toArray()
  }

  /** Waits until each output is what its input should give. Returns the ids of the stored orders. */
  async function audit(generation: number): Promise<string[]> {
    const ids: string[] = []
    for (const partition of PARTITIONS) {
      const totals = new Map<string | undefined, number>()
      const input = await read<Order>(`orders-${generation}-${partition}`)
      const expected = input.map(entry => {
        const { key, data } = entry
        totals.set(key, isDeletion(entry) ? 0 : (totals.get(key) ?? 0) + data.cents)
        return [key, isDeletion(entry) ? { type: 'Erased' } : { orderId: data.id, totalCents: totals.get(key) }]
      })
      const results = await eventually(async () => {
        const output = await read(`totals-${generation}-${partition}`)
        expect(output.length).toBeGreaterThanOrEqual(expected.length)
        return output.slice(0, expected.length).map(({ key, data }) => [key, data])
      })
      expect(results).toEqual(expected)
      ids.push(...input.flatMap(({ data }) => data.id ?? []))
    }
    return ids
  }

  await admin('create', '1')
  return { cluster, admin, rigOf, audit }
}

/** Sends orders to all hosts until `fault` has ended, and returns the ids of those that were acknowledged. */
async function orderDuring(rig: Rig, fault: () => Promise<unknown>): Promise<string[]> {
  const acknowledged: string[] = []
  let isOver = false
  async function order(customer: number, host = rig.hosts[acknowledged.length % rig.hosts.length]!) {
    const id = randomUUID()
    const { status } = await host.send('POST', `/orders/customer-${customer}`, { id, cents: 1 + customer })
    expect(status).toBe(200)
    acknowledged.push(id)
  }
  async function keepOrdering(customer: number) {
    for (; !isOver; await sleep(100)) await order(customer).catch(() => undefined)
    await eventually(() => order(customer))
  }

  // These customers are in all three partitions.
  const ordering = Promise.all([0, 1, 2, 3, 4, 5, 6, 7].map(keepOrdering))
  await fault().finally(() => {
    isOver = true
  })
  await ordering
  return acknowledged
}

function filesWith(directory: string, text: string): string[] {
  return readdirSync(directory, { recursive: true, encoding: 'utf8' }).filter(path => {
    try {
      return readFileSync(join(directory, path)).includes(text)
    } catch {
      return false // A directory, or a file that the server has just deleted.
    }
  })
}

it('gives each result once through a crash, and leaves nothing of a deleted customer after a copy', async () => {
  const { cluster, admin, rigOf, audit } = await setUp()
  const rig = rigOf(1)
  await rig.startHosts(2)
  // Only the orders and results have the id, and only the state and the results have the total.
  const secrets = ['order-of-ada', '7000000001']
  await rig.hosts[0]!.send('POST', '/orders/ada', { id: 'first', cents: 3_000_000_000 })
  await rig.hosts[0]!.send('POST', '/orders/ada', { id: secrets[0], cents: 4_000_000_001 })
  const acknowledged = await orderDuring(rig, rig.faults.kill)
  await audit(1)
  await rig.hosts[0]!.send('DELETE', '/orders/ada')
  await expect(admin('delete', '1')).rejects.toThrow('WAL_LOCKED')
  await rig.stopHosts()
  for (const secret of secrets) expect(filesWith(cluster.directory, secret)).not.toEqual([])

  await admin('copy', '1')
  const next = rigOf(2)
  await next.startHosts(1)
  await admin('delete', '1')
  await eventually(() => expect(secrets.flatMap(secret => filesWith(cluster.directory, secret))).toEqual([]))

  acknowledged.push(...(await orderDuring(next, async () => {})))
  expect(await audit(2)).toEqual(expect.arrayContaining(acknowledged))
}, 300_000)

it.runIf(IS_SOAK)(
  'resumes by itself after each fault, and gives each result once',
  async () => {
    const { rigOf, audit } = await setUp()
    const rig = rigOf(1)
    await rig.startHosts(3)
    for (const [name, fault] of Object.entries(rig.faults)) {
      const acknowledged = await orderDuring(rig, fault)
      const stored = await audit(1)
      expect(stored, name).toEqual(expect.arrayContaining(acknowledged))
      expect(new Set(stored).size, name).toBe(stored.length)
      await rig.untilHealthy()
    }
  },
  1_800_000,
)
