// Imports a file of payments. With `hasCorrections`, a newer row replaces a stored one, and a view keeps their sum.
import { createReadStream } from 'node:fs'
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { pipeline } from 'node:stream/promises'
import { pathToFileURL } from 'node:url'

/** Returns the sum with `hasCorrections`, and otherwise the number of stored payments. */
export async function importPayments({ root, directory, file, hasCorrections }) {
  const fromBuild = name => import(pathToFileURL(join(root, 'dist', name)).href)
  const { json, openWal } = await fromBuild('index.js')
  const wal = await openWal(directory, { encoding: json() })
  const store = options =>
    pipeline(createReadStream(file), wal.writable({ input: 'lines', uniqueBy: payment => payment.id, ...options }))

  if (!hasCorrections) {
    await store()
    await wal.close()
    return wal.lastIndex
  }

  const { firstValueFrom } = createRequire(join(root, 'package.json'))('rxjs')
  const { scanLog } = await fromBuild('rxjs.js')
  const total = scanLog(wal, 'total', {
    initial: () => 0,
    evolve: (sum, payment) => sum + payment.cents,
    undo: (sum, payment) => sum - payment.cents,
    revision: 1,
  })
  const running = total.subscribe()
  await store({ newestBy: payment => payment.revision })
  const sum = await firstValueFrom(total)
  running.unsubscribe()
  await wal.close()
  return sum
}
