// Event-sourced accounts with one key per account. Concurrent transfers never overdraw an account, and a crash never
// leaves half of a transfer.
import assert from 'node:assert/strict'
import { json, openWal, type Wal, WalError } from 'walrus-wal'
import { isChild, report, runUntilKilled, tempDirectory } from '../support/demo.js'

type Posting = { reference: string; cents: number }

// No retention: balances and version checks need the complete history.
const openLedger = (directory: string) => openWal(directory, { encoding: json<Posting>() })

async function loadAccount(wal: Wal<Posting>, key: string) {
  // A deleted key has a version but no entries. Read it first, so that it is never newer than the balance.
  const version = await wal.version(key)
  const postings = await wal.replay({ key }).toArray()

  let balance = 0
  for (const { data } of postings) balance += data.cents
  return { balance, version: postings.at(-1)?.version ?? version }
}

/** Resolves to true once the transfer is durable, or to false if funds are insufficient. */
async function transfer(wal: Wal<Posting>, reference: string, from: string, to: string, cents: number) {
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

if (isChild) {
  await using wal = await openLedger(process.argv[2]!)
  await wal.append({ reference: 'deposit', cents: 1_000 }, { key: 'ada', expectedVersion: 0 })
  const payments = Array.from({ length: 20 }, async (_, n) => {
    const reference = `rent-${n}`
    const isAccepted = await transfer(wal, reference, 'ada', 'bob', 50)
    if (isAccepted) report(reference)
  })
  await Promise.all(payments)
} else {
  const directory = tempDirectory()
  const acknowledged = await runUntilKilled<string>(import.meta.url, [directory], 8)
  await using wal = await openLedger(directory)
  const credits = await wal.replay({ key: 'bob' }).toArray()
  const storedReferences = new Set(credits.map(({ data }) => data.reference))
  for (const reference of acknowledged) assert(storedReferences.has(reference))
  console.log(`The process was killed during 20 transfers. All ${acknowledged.length} acknowledged ones survived.`)

  const { balance: available } = await loadAccount(wal, 'ada')
  const gifts = Array.from({ length: 20 }, (_, n) => transfer(wal, `gift-${n}`, 'ada', 'eve', 70))
  const results = await Promise.all(gifts)
  const accepted = results.filter(Boolean).length
  assert.equal(accepted, Math.floor(available / 70))
  console.log(`20 concurrent transfers of 70 cents competed for ${available} cents, and ${accepted} were accepted.`)

  let total = 0
  for (const key of ['ada', 'bob', 'eve']) {
    const { balance, version } = await loadAccount(wal, key)
    console.log(`  ${key}: ${balance} cents at version ${version}`)
    total += balance
  }
  assert.equal(total, 1_000)
  console.log(`The balances add up to the deposit of ${total} cents.`)

  await wal.deleteKey('bob', { reference: 'closed', cents: 0 })
  const { balance, version } = await loadAccount(wal, 'bob')
  assert.equal(balance, 0)
  await wal.append({ reference: 'reopened', cents: 0 }, { key: 'bob', expectedVersion: version })
  console.log(`After its deletion, the account of bob was empty at version ${version} and could be opened again.`)
}
