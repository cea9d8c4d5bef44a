import { once } from 'node:events'
import { createServer } from 'node:http'
import { type AddressInfo, isIPv6 } from 'node:net'
import { createInspector } from '../../extensions/inspector/inspector.js'
import { checkInspectorOptions } from '../../extensions/inspector/options.js'
import { InspectSource } from '../support/inspect-source.js'
import { wholeNumber } from '../support/parse.js'
import { note, print } from '../support/print.js'
import { type Context, UsageError } from '../support/run.js'
import type { StoredLog } from '../support/stored-log.js'

interface Options {
  port?: string
  host?: string
  allowHost?: string[]
  token?: string
  allowChanges?: boolean
}

const LOOPBACK = '127.0.0.1'

export async function run([stored]: [StoredLog], options: Options, context: Context): Promise<void> {
  const port = wholeNumber('--port', options.port) ?? 0
  if (port > 65_535) throw new UsageError(`--port must be at most 65535, got ${port}`)
  const host = options.host ?? LOOPBACK
  const { allowHost = [], token, allowChanges } = options
  const settings = { hosts: [...allowHost, urlHost(host)], remote: host !== LOOPBACK, token, allowChanges }
  checkInspectorOptions(settings)
  const source = new InspectSource(stored)
  const inspector = createInspector(() => source.current(), settings)
  const server = createServer(inspector)
  try {
    await source.current()
    await once(server.listen({ host, port }), 'listening')
    const { port: boundPort } = server.address() as AddressInfo
    await print(`http://${urlHost(host)}:${boundPort}/?token=${inspector.token}\n`, context)
    note('Open this URL in a browser. Press Ctrl+C to stop.')
    await once(context.signal, 'abort')
    context.signal.throwIfAborted()
  } finally {
    inspector.close()
    server.close()
    server.closeAllConnections()
    await source.close()
  }
}

/** A wildcard address cannot be used in a URL. */
function urlHost(host: string): string {
  if (host === '0.0.0.0' || host === '::') return 'localhost'
  return isIPv6(host) ? `[${host}]` : host
}
