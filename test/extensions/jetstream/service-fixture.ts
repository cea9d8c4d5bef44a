import type { NatsConnection } from '@nats-io/transport-node'
import { expect, onTestFinished } from 'vitest'
import {
  type JetStreamService,
  openJetStreamWal,
  type ServeJetStreamOptions,
  serveJetStreamWal,
} from '../../../src/extensions/jetstream/index.js'
import { json } from '../../../src/index.js'
import { uniqueName } from '../../helpers/jetstream/logs.js'
import { eventually } from '../../helpers/shared/fixture.js'
import { type TestFunctions, testService } from '../../helpers/shared/test-service.js'

const quiet = { debug() {}, info() {}, warn() {}, error() {} }

export type Service = JetStreamService<TestFunctions>

/** Starts hosts of one test service, which are closed after the test. */
export function serviceFixture(nc: NatsConnection, name = uniqueName()) {
  const service = testService()
  function start(options: Partial<ServeJetStreamOptions> = {}, connection = nc): Service {
    const all = { encoding: json(), durability: 'disk' as const, logger: quiet, serve: service.serve, ...options }
    const host = serveJetStreamWal(connection, name, all)
    onTestFinished(() => {
      service.openGate()
      return host.close()
    })
    return host as Service
  }
  async function startOwner(...args: Parameters<typeof start>): Promise<Service> {
    const host = start(...args)
    await eventually(() => expect(host.isOwner).toBe(true))
    return host
  }
  async function stored(): Promise<unknown[]> {
    await using wal = await openJetStreamWal(nc, name, { encoding: json(), durability: 'disk', takeOver: true })
    return (await wal.replay().toArray()).map(({ data }) => data)
  }
  return { ...service, name, start, startOwner, stored }
}

/** Lets a test drop what a connection publishes and receives, and cut its requests, by subject. JetStream's are retried. */
export function faulty(connection: NatsConnection) {
  const faults = { drops: (_subject: string) => false, cuts: (_subject: string) => false }
  const dropped: Parameters<NatsConnection['publish']>[] = []
  const overrides: Partial<NatsConnection> = {
    publish: (...args) => void (faults.drops(args[0]) ? dropped.push(args) : connection.publish(...args)),
    request: (...args) => (faults.cuts(args[0]) ? Promise.reject(new Error('cut')) : connection.request(...args)),
    subscribe: (subject, options) =>
      connection.subscribe(subject, {
        ...options,
        callback: (error, message) => void (faults.drops(subject) || options!.callback!(error, message)),
      }),
  }
  const get = (target: object, key: string) => {
    const value = Reflect.get(key in overrides ? overrides : target, key)
    return typeof value === 'function' ? value.bind(target) : value
  }
  const sendDropped = () => {
    for (const args of dropped.splice(0)) connection.publish(...args)
  }
  return { faults, sendDropped, connection: new Proxy(connection, { get }) as NatsConnection }
}
