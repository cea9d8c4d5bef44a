import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { cpSync, mkdirSync, mkdtempSync, realpathSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { onTestFinished, vi } from 'vitest'
import { freePort } from '../helpers/jetstream/server.js'
import { findTool, requireTools } from '../helpers/machine.js'

/** Starts a single OpenSearch node that lives until the test ends. */
export async function startOpenSearch() {
  requireTools('opensearch', 'unshare')
  const program = realpathSync(findTool('opensearch')!)
  const home = join(program, '../..')
  const base = mkdtempSync(join(tmpdir(), 'walrus-opensearch-'))
  cpSync(join(home, 'config'), join(base, 'config'), { recursive: true })
  // The server needs this directory, and a conda package cannot contain an empty one.
  mkdirSync(join(home, 'plugins'), { recursive: true })

  const settings = {
    'discovery.type': 'single-node',
    'http.port': await freePort(),
    'transport.port': await freePort(),
    'path.data': join(base, 'data'),
    'path.logs': join(base, 'logs'),
    'cluster.routing.allocation.disk.threshold_enabled': false,
  }
  const env = {
    PATH: process.env['PATH'],
    OPENSEARCH_JAVA_HOME: join(home, '../../lib/jvm'),
    OPENSEARCH_JAVA_OPTS: '-Xms512m -Xmx512m -XX:TieredStopAtLevel=1',
    OPENSEARCH_PATH_CONF: join(base, 'config'),
  }
  // OpenSearch refuses to run as root. In a user namespace without a mapping, it is nobody and keeps its files.
  const args = ['--user', program, ...Object.entries(settings).map(([name, value]) => `-E${name}=${value}`)]
  const server = spawn('unshare', args, { cwd: base, env, stdio: ['ignore', 'ignore', 'inherit'] })
  const ended = once(server, 'exit')
  onTestFinished(async () => {
    server.kill('SIGKILL')
    await ended
    rmSync(base, { recursive: true, force: true })
  })

  const url = `http://127.0.0.1:${settings['http.port']}`
  async function request(method: string, path: string, body?: object) {
    const headers = { 'content-type': 'application/json' }
    const response = await fetch(`${url}${path}`, { method, headers, body: body ? JSON.stringify(body) : null })
    if (!response.ok) throw new Error(`${method} ${path}: ${await response.text()}`)
    return response.json()
  }
  await vi.waitFor(() => request('GET', '/_cluster/health?wait_for_status=yellow'), { timeout: 360_000, interval: 500 })
  return { url, request }
}
