// An inbox that stores each message once, even if it is redelivered concurrently, out of order or after a crash.
import { json, openWal, type Wal, WalError } from 'walrus-wal'
import { z } from 'zod'

const schema = z.strictObject({ id: z.string(), cents: z.int() })
type Payment = z.infer<typeof schema>

// No retention: a duplicate is detected only while the original is in the log.
export const openInbox = (directory: string) => openWal(directory, { encoding: json({ schema }) })

/** Acknowledge the message if this resolves. Refuse it after WAL_INVALID_ENTRY. Otherwise, the sender must retry. */
export async function receive(inbox: Wal<Payment>, payment: Payment): Promise<'stored' | 'duplicate'> {
  try {
    await inbox.append(payment, { key: payment.id, expectedVersion: 0 })
    return 'stored'
  } catch (error) {
    // The conflict is reported only after the original is committed, so the duplicate is safe to acknowledge.
    if (error instanceof WalError && error.code === 'WAL_WRONG_EXPECTED_VERSION') return 'duplicate'
    throw error
  }
}

// Usage
const inbox = await openInbox('data/payments')
for (const id of ['pay-2', 'pay-1', 'pay-2']) {
  console.log(id, await receive(inbox, { id, cents: 500 })) // pay-2 stored, pay-1 stored, pay-2 duplicate
}
await inbox.close()
