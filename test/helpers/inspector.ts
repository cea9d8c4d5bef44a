import { once } from 'node:events'
import { rmSync } from 'node:fs'
import { createServer, type RequestListener, type Server } from 'node:http'
import type { AddressInfo } from 'node:net'
import { tempDirectory } from './temp-directory.js'

/** Creates a temporary directory. */
export function scratch(): { directory: string; remove: () => void } {
  const directory = tempDirectory('inspector')
  return { directory, remove: () => rmSync(directory, { recursive: true }) }
}

/** Listens on a free loopback port. */
export async function serve(handler: RequestListener): Promise<{ url: string; server: Server }> {
  const server = createServer(handler)
  server.listen(0, '127.0.0.1')
  await once(server, 'listening')
  return { url: `http://127.0.0.1:${(server.address() as AddressInfo).port}/`, server }
}
