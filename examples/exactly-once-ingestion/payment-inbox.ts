// An inbox that stores each message once, even if it is redelivered concurrently, out of order or after a crash.
import assert from 'node:assert/strict'
import { json, openWal, type Wal, WalError } from 'walrus-wal'
import { isChild, report, runUntilKilled, tempDirectory } from '../support/demo.js'

type Payment = { id: string; cents: number }

// No retention: a duplicate is detected only while the original is in the log.
const openInbox = (directory: string) => openWal(directory, { encoding: json<Payment>() })

/** Acknowledge the message if this resolves. If it rejects, the sender must retry. */
async function receive(inbox: Wal<Payment>, payment: Payment): Promise<'stored' | 'duplicate'> {
  try {
    await inbox.append(payment, { key: payment.id, expectedVersion: 0 })
    return 'stored'
  } catch (error) {
    // The conflict is reported only after the original is committed, so the duplicate is safe to acknowledge.
    if (error instanceof WalError && error.code === 'WAL_WRONG_EXPECTED_VERSION') return 'duplicate'
    throw error
  }
}

const payments = Array.from({ length: 100 }, (_, n) => ({ id: `payment-${n}`, cents: 100 + n }))

if (isChild) {
  await using inbox = await openInbox(process.argv[2]!)
  for (const payment of payments) {
    const result = await receive(inbox, payment)
    report(result)
  }
} else {
  const directory = tempDirectory()
  const acknowledged = await runUntilKilled(import.meta.url, [directory], 30)
  await using inbox = await openInbox(directory)
  assert(inbox.lastIndex >= acknowledged.length)
  console.log(`The receiver was killed after acknowledging ${acknowledged.length} of ${payments.length} payments.`)

  const resent = [...payments.toReversed(), ...payments]
  const results = await Promise.all(resent.map(payment => receive(inbox, payment)))
  const duplicates = results.filter(result => result === 'duplicate').length
  console.log(`The sender resent every payment twice: ${results.length - duplicates} new, ${duplicates} duplicates.`)

  const stored = await inbox.replay().toArray()
  const storedIds = stored.map(entry => entry.key)
  const sentIds = payments.map(payment => payment.id)
  assert.deepEqual(storedIds.sort(), sentIds.sort())
  console.log(`The inbox contains each of the ${stored.length} payments once.`)
}
