import { once } from 'node:events'
import { serveWal } from '../standby/serve.js'
import { whileAwaited } from '../util/keep-alive.js'
import { logger, openWriter } from './open.js'
import { note } from './print.js'
import type { Context } from './run.js'
import { listenAddress, type PeerOptions, secretFrom, tlsFrom } from './secret.js'

/** `walrus serve`: serves a log that no program has open to standbys, until interrupted. */
export async function run(
  [directory, address]: [string, string],
  options: PeerOptions,
  { signal }: Context,
): Promise<void> {
  const secret = await secretFrom(options)
  const tls = await tlsFrom(options)
  const wal = await openWriter(directory)
  try {
    const server = await serveWal(wal as never, listenAddress(address), { secret, logger, ...(tls && { tls }) })
    server.on('connect', ({ id, address: from }) => note(`${id} from ${from} is sent the log`))
    server.on('live', ({ id }) => note(`${id} has all of it, up to entry ${wal.lastIndex}`))
    server.on('fenced', ({ error }) => note(`walrus: ${error.message}`))
    note(`${directory} is served on ${server.address}, up to entry ${wal.lastIndex}`)
    if (!signal.aborted) await whileAwaited(Promise.race([once(signal, 'abort'), once(server, 'fenced')]))
    await server.close()
  } finally {
    await wal.close()
  }
}
