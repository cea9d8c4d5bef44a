import type { NatsConnection, PermissionViolationError } from '@nats-io/nats-core'
import { isPermissionDenied } from './errors.js'

/** One per connection, because each has a status iterator that runs until the connection closes. */
const wrappers = new WeakMap<NatsConnection, NatsConnection>()

/**
 * Returns a wrapper of the connection whose requests to a JetStream domain reject if they are denied.
 *
 * A server removes its own domain from a subject before it checks permissions. @nats-io/nats-core 3.4.0 matches denials
 * to requests by subject, so the request would only time out. Omitting the domain instead would be unsafe, because the
 * client can reconnect to a server in another domain.
 */
export function withDomainDenials(connection: NatsConnection): NatsConnection {
  const wrapper = wrappers.get(connection) ?? wrap(connection)
  wrappers.set(connection, wrapper)
  return wrapper
}

function wrap(connection: NatsConnection): NatsConnection {
  const pending = new Set<{ subject: string; reject: (error: Error) => void }>()
  const watch = async () => {
    for await (const status of connection.status()) {
      if (status.type !== 'error' || !isPermissionDenied(status.error)) continue
      const { operation, subject } = status.error as PermissionViolationError
      const server = connection.info as { domain?: string } | undefined
      const original = `$JS.${server?.domain}.API.${subject.replace('$JS.API.', '')}`
      for (const call of pending) if (operation === 'publish' && call.subject === original) call.reject(status.error)
    }
  }
  void watch()
  const request: NatsConnection['request'] = (subject, ...rest) =>
    new Promise((resolve, reject) => {
      const response = connection.request(subject, ...rest)
      const call = { subject, reject }
      pending.add(call)
      response.then(resolve, reject).finally(() => pending.delete(call))
    })
  return new Proxy(connection, { get: (target, key) => (key === 'request' ? request : Reflect.get(target, key)) })
}
