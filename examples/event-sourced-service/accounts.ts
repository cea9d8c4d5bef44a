// Event-sourced accounts with one key per account. Concurrent transfers never overdraw an account, and a crash never
// leaves half of a transfer.
import { json, openWal, type Wal, WalError } from 'walrus-wal'

type Posting = { reference: string; cents: number }

export const openLedger = (directory: string) => openWal(directory, { encoding: json<Posting>() })

export async function loadAccount(wal: Wal<Posting>, key: string) {
  // A deleted key has a version but no entries. Read it first, so that it is never newer than the balance.
  const version = await wal.version(key)
  const postings = await wal.replay({ key }).toArray()

  let balance = 0
  for (const { data } of postings) balance += data.cents
  return { balance, version: postings.at(-1)?.version ?? version }
}

/**
 * Resolves to true once the transfer is durable, or to false if funds are insufficient. Each call is a new transfer.
 * If clients can repeat a request, see recipes/idempotency-keys.ts.
 */
export async function transfer(wal: Wal<Posting>, reference: string, from: string, to: string, cents: number) {
  if (!Number.isSafeInteger(cents) || cents <= 0) throw new RangeError(`Cannot transfer ${cents} cents.`)

  while (true) {
    const { balance, version } = await loadAccount(wal, from)
    if (balance < cents) return false

    try {
      // One atomic batch. Only the debit depends on the balance, so only it needs a version check.
      await wal.appendEntries([
        { key: from, expectedVersion: version, data: { reference, cents: -cents } },
        { key: to, data: { reference, cents } },
      ])
      return true
    } catch (error) {
      // A conflict means that another transfer changed the account first. Reload it and check again.
      const isConflict = error instanceof WalError && error.code === 'WAL_WRONG_EXPECTED_VERSION'
      if (!isConflict) throw error
    }
  }
}

// Usage
const wal = await openLedger('data/ledger')
await wal.append({ reference: 'salary', cents: 1_000 }, { key: 'ada' })

const results = await Promise.all(['bob', 'eve', 'joe'].map(friend => transfer(wal, 'gift', 'ada', friend, 500)))
console.log(`${results.filter(Boolean).length} of 3 transfers accepted`) // 2 of 3 transfers accepted
console.log(await loadAccount(wal, 'ada')) // { balance: 0, version: 3 }
await wal.close()
