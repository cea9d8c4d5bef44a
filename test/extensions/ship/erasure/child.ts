// The service of erasure.integration.test.ts. It runs on the test's clock, with real timers.
import { setTimeout } from 'node:timers/promises'
import { decodeHeader, ObjectCodec } from '../../../../src/extensions/ship/archive/object.js'
import { type ArchiveStore, s3 } from '../../../../src/extensions/ship/index.js'
import { startShipper } from '../../../../src/extensions/ship/shipping/ship-wal.js'
import { openWal, text } from '../../../../src/index.js'
import { systemClock } from '../../../../src/util/clock.js'
import { type Command, ERASED_KEY, retention, SECRET, type Setup } from './protocol.js'

type Handlers = Record<Command['name'], () => Promise<number>>

const setup = JSON.parse(process.argv[2]!) as Setup
const bucket = s3(setup.s3)
let { time } = setup
const clock = { ...systemClock, now: () => time, monotonic: () => time }

function reach(point: Setup['killAt']): void {
  if (point === setup.killAt) process.kill(process.pid, 'SIGKILL')
}

async function startService(): Promise<Handlers> {
  const wal = await openWal(setup.directory, { encoding: text(), segmentMaxBytes: 64 << 10 })
  let isPruning = false
  const store: ArchiveStore = {
    name: bucket.name,
    get: (...args) => bucket.get(...args),
    list: (...args) => bucket.list(...args),
    async putIfAbsent(name, bytes, options) {
      const result = await bucket.putIfAbsent(name, bytes, options)
      isPruning ||= name.startsWith('pruned/')
      if (/^objects\/\d+$/.test(name) && time > setup.time) {
        const object = Buffer.from(bytes)
        const payload = await new ObjectCodec({}).decodePayload(object, decodeHeader(object))
        if (payload.includes('first entry')) reach('refresh')
      }
      return result
    },
    delete: (...args) => bucket.delete(...args).then(() => (isPruning ? reach('prune') : undefined)),
  }
  const options = { retention, intervalMs: 100, objectMaxBytes: 64 << 10, compression: 'brotli' as const }
  if (wal.lastIndex === 0) await wal.append('first entry')
  const shipper = await startShipper(wal, store, options, { clock })
  const consumer = wal.consumer('projection')
  void consumer.run(entries => {
    for (const { key, data } of entries) if (key === ERASED_KEY && data === 'erased') process.send!('consumed deletion')
  })

  const { first, last } = await wal.versions(ERASED_KEY)
  let isDeleted = last > 0 && first > last
  let isStopped = false
  const appendRound = () =>
    wal.appendEntries(
      Array.from({ length: 5 }, (_, i) => `customer-${i}`)
        .filter(key => key !== ERASED_KEY || !isDeleted)
        .map(key => {
          const email = key === ERASED_KEY ? SECRET : `${key}@example.com`
          return { key, data: `${email} ordered ${Math.random()}`, headers: { email } }
        }),
    )
  while (wal.lastIndex < 1500) await Promise.all(Array.from({ length: 50 }, appendRound))
  const appending = (async () => {
    while (!isStopped) await appendRound().then(() => setTimeout(50))
  })()

  async function sync(): Promise<number> {
    const index = wal.committedIndex
    await consumer.waitForProcessed(index)
    // The first upload starts what is due, and the others give it the time that the deadline allows for uploads.
    for (let i = 0; i < wal.segments().length; i++) await shipper.flush()
    return index
  }
  return {
    sync,
    delete() {
      isDeleted = true
      return wal.deleteKey(ERASED_KEY, 'erased')
    },
    async compact() {
      await sync()
      const onProgress = ({ done, total }: { done: number; total: number }) => done > total / 2 && reach('compaction')
      return (await wal.compact({ onProgress })).compactedIndex
    },
    async stop() {
      isStopped = true
      await appending
      await shipper.close({ timeoutMs: Infinity })
      // The test clock can outrun a prune. A new shipper starts one at the current time, and close() waits for it.
      await (await startShipper(wal, store, options, { clock })).close({ timeoutMs: Infinity })
      await wal.close()
      return wal.lastIndex
    },
  }
}

const started = startService()
process.on('disconnect', () => process.exit())
process.on('message', async (command: Command) => {
  const handlers = await started
  time = command.time
  process.send!(await handlers[command.name]())
})
