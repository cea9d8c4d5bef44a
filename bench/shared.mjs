// CPU time of a checked append through shareWal() from another process, both sides counted, against one in process.
import { fork } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { json, openWal } from '../dist/index.js'
import { shareWal } from '../dist/shared.js'

const CALLERS = 64
const ROUNDS = 400

const cpuMicros = () => process.cpuUsage().user + process.cpuUsage().system

async function appendAll(wal, prefix) {
  const before = cpuMicros()
  const caller = async (_, i) => {
    for (let version = 0; version < ROUNDS; version++)
      await wal.append({ type: 'deposited', amount: version }, { key: `${prefix}-${i}`, expectedVersion: version })
  }
  await Promise.all(Array.from({ length: CALLERS }, caller))
  return cpuMicros() - before
}

if (process.send) {
  const wal = await shareWal(process.argv[2], { encoding: json() })
  await appendAll(wal, 'warm-up')
  process.send('warm')
  process.send(await appendAll(wal, 'measured'))
  await wal.close()
  process.disconnect()
} else {
  const root = mkdtempSync(`${tmpdir()}/walrus-bench-`)
  const plain = await openWal(`${root}/plain`, { encoding: json() })
  await appendAll(plain, 'warm-up')
  const local = await appendAll(plain, 'measured')
  await plain.close()

  const owner = await shareWal(`${root}/shared`, { encoding: json() })
  const child = fork(process.argv[1], [`${root}/shared`])
  await once(child, 'message')
  const before = cpuMicros()
  const [client] = await once(child, 'message')
  const served = cpuMicros() - before
  await once(child, 'exit')
  await owner.close()
  rmSync(root, { recursive: true })
  const each = micros => `${(micros / CALLERS / ROUNDS).toFixed(1)} µs`
  const ratio = ((client + served) / local).toFixed(2)
  console.log(`in process ${each(local)}, client ${each(client)}, owner ${each(served)}, ratio ${ratio}`)
}
