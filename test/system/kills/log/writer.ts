// `node writer.js <directory> <ledger> <format> <seed> <round>` appends to the log until it is killed.
import { writeSync } from 'node:fs'
import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { openWal, type Wal, type WalOptions } from 'walrus-wal'
import { randomFrom } from '../random.js'
import { Ledger } from './ledger.js'
import { buildPayload } from './payload.js'

const [directory = '', ledgerPath = '', format, ...numbers] = process.argv.slice(2)
const [seed = 0, round = 0] = numbers.map(Number)
const random = randomFrom(seed, round)
const upTo = (limit: number) => 1 + Math.floor(random() * limit)
const oneOf = <T>(choices: readonly T[]): T => choices[Math.floor(random() * choices.length)]!

/** Limits disk usage per round. */
const MAX_ENTRIES = 4_000
const ledger = new Ledger(ledgerPath, round)
type Log = Wal<Buffer, Uint8Array | string>

/** Builds the next `count` payloads and records them as attempted. */
function payloads(nextIndex: number, count: number, atomic: boolean): Buffer[] {
  ledger.record('attempted', nextIndex + count - 1)
  return Array.from({ length: count }, (_, i) => {
    const index = nextIndex + i
    return buildPayload({
      seed,
      round,
      index,
      ...(atomic ? { batchFirst: nextIndex, batchCount: count } : { batchFirst: index, batchCount: 1 }),
    })
  })
}

const acknowledge = (index: number) => ledger.record('acknowledged', index)

/** Each round uses one of these. Each appends some entries and returns when they are acknowledged. */
const writeMethods: Record<string, (wal: Log) => Promise<unknown>> = {
  async oneByOne(wal) {
    for (const data of payloads(wal.lastIndex + 1, 8, false)) acknowledge(await wal.append(data))
  },
  concurrently(wal) {
    const data = payloads(wal.lastIndex + 1, upTo(64), false)
    return Promise.all(data.map(async one => acknowledge(await wal.append(one))))
  },
  async inBatches(wal) {
    const { lastIndex } = await wal.appendBatch(payloads(wal.lastIndex + 1, upTo(40), true))
    acknowledge(lastIndex)
  },
  batchesAtOnce(wal) {
    const batches = Array.from({ length: upTo(6) }, async () => {
      const { lastIndex } = await wal.appendBatch(payloads(wal.lastIndex + 1, upTo(20), true))
      acknowledge(lastIndex)
    })
    return Promise.all(batches)
  },
  async inTransactions(wal) {
    const transaction = wal.transaction()
    for (const data of payloads(wal.lastIndex + 1, upTo(30), true)) transaction.append(data)
    const { lastIndex } = await transaction.commit()
    acknowledge(lastIndex)
  },
  async submitted(wal) {
    let last = 0
    for (const data of payloads(wal.lastIndex + 1, upTo(100), false)) last = wal.submit(data)
    await wal.waitForCommit(last)
    acknowledge(last)
  },
  async piped(wal) {
    const seen = ({ lastIndex }: { lastIndex: number }) => acknowledge(lastIndex)
    wal.on('commit', seen)
    await pipeline(Readable.from(payloads(wal.lastIndex + 1, upTo(500), false)), wal.writable())
    wal.off('commit', seen)
    acknowledge(wal.lastIndex)
  },
}

async function truncateHead(wal: Log): Promise<void> {
  const first = wal.lastIndex - 1_000
  if (first <= wal.firstIndex) return
  ledger.record('truncating', first)
  await wal.truncateBefore(first)
  ledger.record('truncated', first)
}

const sync = oneOf<NonNullable<WalOptions['sync']>>(['always', 'always', { intervalMs: 5 }, 'never'])
const write = oneOf(Object.values(writeMethods))
const truncates = random() < 0.2

writeSync(1, 'opening\n')
const wal = await openWal(directory, {
  format: format as NonNullable<WalOptions['format']>,
  sync,
  blocking: round % 2 === 1,
  segmentMaxBytes: oneOf([4_096, 20_000, 100_000]),
})
ledger.record('opened', wal.lastIndex)
writeSync(1, 'open\n')
const limit = wal.lastIndex + MAX_ENTRIES
await write(wal)
writeSync(1, 'acknowledged\n')
while (wal.lastIndex < limit) {
  await write(wal)
  if (truncates && random() < 0.1) await truncateHead(wal)
}
writeSync(1, 'done\n')
setInterval(() => undefined, 1_000)
