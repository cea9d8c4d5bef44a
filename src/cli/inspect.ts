import { once } from 'node:events'
import { createServer, type Server } from 'node:http'
import { type AddressInfo, isIPv6 } from 'node:net'
import { inspectConsumers } from '../consumers/inspect.js'
import type { WalReader } from '../core/types.js'
import { nodeFileSystem } from '../file-system/node.js'
import { inspectorOf } from '../inspector-server/inspector.js'
import type { InspectorOptions } from '../inspector-server/options.js'
import type { InspectedLog } from '../inspector-server/source.js'
import { CONSUMERS_NAME } from '../segments/model/name.js'
import { openReader, openWriter } from './open.js'
import { wholeNumber } from './parse.js'
import { note, print } from './print.js'
import { type Context, UsageError } from './run.js'

interface Options {
  port?: string
  host?: string
  allowHost?: string[]
  token?: string
  allowChanges?: boolean
}

const LOOPBACK = '127.0.0.1'

/** `walrus inspect`: serves the page until it is interrupted. */
export async function run([directory]: [string], options: Options, context: Context): Promise<void> {
  const port = wholeNumber('--port', options.port) ?? 0
  if (port > 65_535) throw new UsageError(`--port takes 0 to 65535, got ${port}`)
  const host = options.host ?? LOOPBACK
  const reader = await openReader(directory)
  const inspector = inspectorOf(followedLog(reader), inspectorOptions(options, host))
  const server = createServer(inspector)
  try {
    await listen(server, host, port)
    const { port: given } = server.address() as AddressInfo
    await print(`http://${inUrl(host)}:${given}/?token=${inspector.token}\n`, context)
    note('Open this address in a browser. Ctrl+C ends it.')
    await once(context.signal, 'abort')
    context.signal.throwIfAborted()
  } finally {
    inspector.close()
    server.close()
    server.closeAllConnections()
    await reader.close()
  }
}

function inspectorOptions({ allowHost = [], token, allowChanges }: Options, host: string): InspectorOptions {
  const options: InspectorOptions = { hosts: [...allowHost, inUrl(host)], remote: host !== LOOPBACK }
  if (token !== undefined) options.token = token
  return allowChanges ? { ...options, allowChanges } : options
}

/** What listens everywhere is not to be reached under that name. */
function inUrl(host: string): string {
  if (host === '0.0.0.0' || host === '::') return 'localhost'
  return isIPv6(host) ? `[${host}]` : host
}

async function listen(server: Server, host: string, port: number): Promise<void> {
  server.listen({ host, port })
  await once(server, 'listening')
}

/** A follower knows no consumers but its own; where those of the log are stands in its directory. */
function followedLog(reader: WalReader<unknown>): InspectedLog {
  const { directory } = reader
  return {
    reader,
    isWriter: false,
    consumers: async () => {
      const { firstIndex, committedIndex: lastIndex } = reader
      const log = { firstIndex, lastIndex, segments: reader.segments() }
      return inspectConsumers(nodeFileSystem, `${directory}/${CONSUMERS_NAME}`, log)
    },
    seek: (name, to) => seek(directory, name, to),
  }
}

async function seek(directory: string, name: string, to: number | 'start' | 'end'): Promise<void> {
  const wal = await openWriter(directory)
  try {
    const consumer = wal.consumer(name)
    consumer.seek(to)
    await consumer.close()
  } finally {
    await wal.close()
  }
}
