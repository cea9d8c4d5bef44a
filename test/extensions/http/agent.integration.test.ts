// The option `agent` against nginx, which has a private CA and demands a client certificate, and through Tinyproxy.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync, rmSync, writeFileSync } from 'node:fs'
import http from 'node:http'
import https from 'node:https'
import { connect } from 'node:net'
import { join } from 'node:path'
import { expect, it, onTestFinished, vi } from 'vitest'
import { type ForwardOptions, forwardToHttp } from '../../../src/extensions/http/index.js'
import { openMemoryWal } from '../../../src/extensions/testing/index.js'
import { text } from '../../../src/index.js'
import { startSink } from '../../helpers/http-sink.js'
import { freePort } from '../../helpers/jetstream/server.js'
import { requireTools } from '../../helpers/machine.js'
import { execFileSync } from '../../helpers/sync-process.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

function scratchDirectory(): string {
  const directory = tempDirectory('agent')
  onTestFinished(() => rmSync(directory, { recursive: true, force: true, maxRetries: 5 }))
  return directory
}

/** Returns what the server has printed so far. */
async function startServer(port: number, command: string, ...args: string[]): Promise<() => string> {
  requireTools(command)
  const server = spawn(command, args, { stdio: ['ignore', 'pipe', 'inherit'] })
  onTestFinished(() => void server.kill('SIGKILL'))
  let output = ''
  server.stdout.on('data', chunk => (output += chunk))

  await vi.waitFor(
    async () => {
      const socket = connect(port, '127.0.0.1')
      await once(socket, 'connect')
      socket.destroy()
    },
    { timeout: 60_000 },
  )
  return () => output
}

/** Creates NAME.key and NAME.crt. Every certificate but that of 'ca' is signed by it. */
function certify(cwd: string, name: string): { key: Buffer; cert: Buffer } {
  const request = `req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=${name} -keyout ${name}.key -out ${name}.crt`
  const signing = name === 'ca' ? '' : ' -CA ca.crt -CAkey ca.key -addext subjectAltName=IP:127.0.0.1'
  execFileSync('openssl', `${request}${signing}`.split(' '), { cwd, stdio: 'pipe' })
  return { key: readFileSync(join(cwd, `${name}.key`)), cert: readFileSync(join(cwd, `${name}.crt`)) }
}

/** nginx passes the subject of the client's certificate to the sink in the header `x-client`. */
async function startGateway() {
  requireTools('openssl')
  const [base, port, sink] = [scratchDirectory(), await freePort(), await startSink()]
  const ca = certify(base, 'ca').cert
  certify(base, 'server')

  const paths = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map(name => `${name}_temp_path ${base}/${name};`)
  const configuration = `daemon off; master_process off; pid ${base}/pid; events {}
    http {
      access_log off; ${paths.join(' ')}
      server {
        listen 127.0.0.1:${port} ssl;
        ssl_certificate ${base}/server.crt; ssl_certificate_key ${base}/server.key;
        ssl_client_certificate ${base}/ca.crt; ssl_verify_client on;
        location / { proxy_set_header x-client $ssl_client_s_dn; proxy_pass ${sink.url}; }
      }
    }`
  writeFileSync(join(base, 'nginx.conf'), configuration)
  await startServer(port, 'nginx', '-e', `${base}/errors`, '-c', `${base}/nginx.conf`)

  const clients = () => sink.requests.map(({ body, headers }) => `${body.trim()} ${headers['x-client']}`)
  return {
    url: `https://127.0.0.1:${port}/`,
    ca,
    clients,
    identity: (name: string) => ({ ca, ...certify(base, name) }),
  }
}

async function startProxy() {
  const [file, port] = [join(scratchDirectory(), 'tinyproxy.conf'), await freePort()]
  writeFileSync(file, `Listen 127.0.0.1\nPort ${port}\nBasicAuth ada secret\nLogLevel Connect\n`)
  const log = await startServer(port, 'tinyproxy', '-d', '-c', file)
  const url = `http://ada:secret@127.0.0.1:${port}`
  return { log, options: { keepAlive: true, proxyEnv: { HTTP_PROXY: url, HTTPS_PROXY: url } } }
}

/** Forwards one entry for each key, which is also its data. Rejects with the first error. */
async function forward(keys: string[], options: ForwardOptions<string>): Promise<void> {
  await using wal = await openMemoryWal({ encoding: text() })
  await wal.appendEntries(keys.map(key => ({ key, data: key })))
  const consumer = wal.consumer('uplink')
  const running = forwardToHttp(consumer, { onError: 'stop', concurrency: 1, ...options })
  await Promise.all([running, consumer.waitForCaughtUp().then(() => consumer.stop())])
}

it('trusts a private CA, and shows each endpoint its own client certificate', async () => {
  const { url, ca, clients, identity } = await startGateway()
  await expect(forward(['a'], { url })).rejects.toThrow('certificate')
  await expect(forward(['a'], { url, agent: new https.Agent({ ca }) })).rejects.toThrow('No required SSL certificate')

  const agents = new Map(['a', 'b'].map(name => [`/${name}`, new https.Agent({ keepAlive: true, ...identity(name) })]))
  await forward(['a', 'b', 'a'], { url: ([entry]) => url + entry!.key, agent: ({ pathname }) => agents.get(pathname)! })
  expect(clients().sort()).toEqual(['a CN=a', 'a CN=a', 'b CN=b'])
})

it('sends an http: request through a proxy', async () => {
  const [sink, proxy] = [await startSink(), await startProxy()]
  await forward(['a', 'b'], { url: `${sink.url}ingest?n=1`, agent: new http.Agent(proxy.options) })
  const request = { url: '/ingest?n=1', headers: { via: expect.stringContaining('tinyproxy') } }
  expect(sink.requests).toMatchObject([request, request])
})

it('tunnels through a proxy with a client certificate', async () => {
  const [{ url, clients, identity }, proxy] = [await startGateway(), await startProxy()]
  await forward(['a', 'b'], { url, agent: new https.Agent({ ...proxy.options, ...identity('edge') }) })
  expect(clients()).toEqual(['a CN=edge', 'b CN=edge'])
  await expect.poll(proxy.log, { timeout: 60_000 }).toContain(`CONNECT ${new URL(url).host}`)
})
