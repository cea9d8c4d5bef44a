// "Record a stream" from the README, with more payments. Without ids, a payment is a number, and the log has limits.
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

const WITH_IDS = { evolve: (sum, payment) => sum + payment.cents, stream: { uniqueBy: payment => payment.id } }
const WITHOUT_IDS = {
  evolve: (sum, cents) => sum + cents,
  limits: { rotation: { trigger: interval(3_600_000) }, retention: { maxBytes: 2 ** 30, holdForConsumers: ['total'] } },
}
const { evolve, stream, limits } = config.hasIds ? WITH_IDS : WITHOUT_IDS

const wal = await openWal(join(config.directory, 'payments'), { encoding: json(), ...limits })
const total = scanLog(wal, 'total', { initial: () => 0, evolve, revision: 1 })
const running = total.subscribe()

await pipeline(Readable.from(sourceOf(config)), wal.writable(stream))
console.log(await firstValueFrom(total))

running.unsubscribe()
await wal.close()
