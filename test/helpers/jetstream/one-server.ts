import type { NatsConnection } from '@nats-io/transport-node'
import { afterAll, beforeAll } from 'vitest'
import { NatsServer } from './server.js'

/** Starts a server and a connection that the tests of the current suite share. */
export function oneServer(): { readonly server: NatsServer; readonly nc: NatsConnection } {
  let server: NatsServer
  let nc: NatsConnection
  beforeAll(async () => {
    server = await NatsServer.start()
    nc = await server.connect()
  })
  afterAll(async () => {
    await nc.close()
    await server.remove()
  })
  return {
    get server() {
      return server
    },
    get nc() {
      return nc
    },
  }
}
