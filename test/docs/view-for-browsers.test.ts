// Runs the sample that pushes a scanLog() view to browsers.
import { once } from 'node:events'
import { createServer, get, type Server } from 'node:http'
import type { AddressInfo } from 'node:net'
import { transformSync } from 'rolldown/utils'
import { auditTime, concatMap, map, shareReplay, take } from 'rxjs'
import { expect, it, onTestFinished } from 'vitest'
import { json } from '../../src/index.js'
import { scanLog } from '../../src/rxjs.js'
import { openLog } from '../helpers/open-log.js'
import { sample } from '../helpers/samples/programs.js'

it('computes each message once for all viewers, and gives a late viewer the latest', async () => {
  await using wal = await openLog(undefined, { encoding: json<string>() })
  const totals = scanLog(wal, 'totals', {
    initial: () => new Map<string, number>(),
    evolve: (state, item) => state.set(item, (state.get(item) ?? 0) + 1),
  })

  let computed = 0
  const code = sample('guides/views.md', 'topTenMessage').replace("8080, 'localhost'", "0, '127.0.0.1'")
  const body = transformSync('sample.ts', code)
    .code.replace(/^import .*/gm, '')
    .replace('const topTen', 'count(); $&')
    .replace(/^createServer/m, 'return $&')
  const imports = { auditTime, concatMap, map, shareReplay, take, createServer, totals, count: () => computed++ }
  const server: Server = new Function(`{ ${Object.keys(imports)} }`, body)(imports)
  onTestFinished(() => server.close().closeAllConnections())
  await once(server, 'listening')

  async function connect() {
    const [response] = await once(get(`http://127.0.0.1:${(server.address() as AddressInfo).port}`), 'response')
    const viewer = { received: '' }
    response.on('data', (chunk: Buffer) => (viewer.received += chunk))
    return viewer
  }

  const viewers = await Promise.all([connect(), connect(), connect()])
  await wal.appendBatch(['jam', 'tea', 'tea'])
  const latest = 'data: [["tea",2],["jam",1]]\n\n'
  for (const viewer of viewers) await expect.poll(() => viewer.received).toBe(`data: []\n\n${latest}`)

  const late = await connect()
  await expect.poll(() => late.received).toBe(latest)
  expect(computed).toBe(2)
})
