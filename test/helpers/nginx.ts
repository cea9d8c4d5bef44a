import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { rmSync, writeFileSync } from 'node:fs'
import { expect, onTestFinished } from 'vitest'
import { freePort } from './jetstream/server.js'
import { tempDirectory } from './temp-directory.js'

/** By default a plain `proxy_pass`, with nginx's default buffering. Returns its port once the upstream answers there. */
export async function startNginx(upstream: number, locations = ''): Promise<number> {
  const [base, port] = [tempDirectory('nginx'), await freePort()]
  onTestFinished(() => rmSync(base, { recursive: true, force: true, maxRetries: 5 }))
  const paths = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map(name => `${name}_temp_path ${base}/${name};`)
  writeFileSync(
    `${base}/conf`,
    `daemon off; master_process off; pid ${base}/pid; events {} http { access_log off; ${paths.join(' ')}
      server { listen 127.0.0.1:${port}; ${locations} location / { proxy_pass http://127.0.0.1:${upstream}; } } }`,
  )

  const nginx = spawn('nginx', ['-e', `${base}/errors`, '-c', `${base}/conf`], { stdio: 'inherit' })
  onTestFinished(() => void nginx.kill('SIGKILL'))
  await once(nginx, 'spawn')
  const status = async () => (await fetch(`http://127.0.0.1:${port}/`)).status
  await expect.poll(status, { timeout: 30_000 }).toBeLessThan(500)
  return port
}
