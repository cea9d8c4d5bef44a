// "Record a stream" from the README, with more payments.
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { pathToFileURL } from 'node:url'
import { sourceOf } from './source.mjs'

const config = JSON.parse(process.argv[2])
const fromBuild = file => import(pathToFileURL(join(config.root, 'dist', file)).href)
const { firstValueFrom, interval } = createRequire(join(config.root, 'package.json'))('rxjs')
const { json, openWal } = await fromBuild('index.js')
const { scanLog } = await fromBuild('rxjs.js')

const wal = await openWal(join(config.directory, 'payments'), {
  encoding: json(),
  rotation: { trigger: interval(3_600_000) },
  retention: { maxBytes: 2 ** 30, holdForConsumers: ['total'] },
})
const total = scanLog(wal, 'total', { initial: () => 0, evolve: (sum, cents) => sum + cents, revision: 1 })
const running = total.subscribe()

await pipeline(Readable.from(sourceOf(config)), wal.writable())
console.log(await firstValueFrom(total))

running.unsubscribe()
await wal.close()
