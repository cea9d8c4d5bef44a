// Erases people from a log and from every copy: a mail service, two dead-letter logs, a read model and a view.
// Leave out the parts that you do not need. docs/guides/erasing-personal-data.md has the rules and the deadlines.
import { randomUUID } from 'node:crypto'
import { DatabaseSync } from 'node:sqlite'
import { firstValueFrom } from 'rxjs'
import { type Entry, isDeletion, json, openWal, readModel, type Wal } from 'walrus-wal'
import { scanLog } from 'walrus-wal/rxjs'

// ---- The log

type Event = { type: string; email?: string }
const encoding = json<Event>()
const wal = await openWal('people', { encoding })

/** Adds the keys of these people's uploads. Unlike keys(), a replay also finds those that a failed job has deleted. */
async function keysOf(people: string[], logs = [wal]): Promise<string[]> {
  const scopes = new Set(people.map(encodeURIComponent))
  const keys = new Set(people)
  for (const log of logs) {
    for await (const { key } of log.replay({ keyPrefix: 'upload:', skipGaps: true })) {
      if (scopes.has(key!.split(':')[1]!)) keys.add(key!)
    }
  }
  return [...keys]
}

/** Returns the index of the last deletion, or 0 if there are no keys. */
async function deleteKeys(log: Wal<Event>, keys: string[]): Promise<number> {
  let index = 0
  for (const key of keys) index = await log.deleteKey(key, { type: 'Erased' })
  return index
}

/** Throws unless the deletions up to this index have been applied to the files. */
async function compactUpTo(log: Wal<Event>, index: number): Promise<void> {
  const { compactedIndex, heldBy } = await log.compact()
  if (compactedIndex < index) throw new Error(`The erasure is waiting for ${heldBy.join(' and ')}`)
}

// ---- The mail service

// Stands for another company's API. Both calls are safe to repeat.
const mailService = {
  async store(_key: string, _email: string): Promise<void> {},
  async forget(_key: string): Promise<void> {},
}

// ---- A consumer with dead letters

async function updateContacts(entries: readonly Entry<Event>[]): Promise<void> {
  for (const entry of entries) {
    const { key, firstVersion, data } = entry
    if (firstVersion !== undefined) await mailService.forget(key!)
    if (!isDeletion(entry) && data.email) await mailService.store(key!, data.email)
  }
}

async function retryContacts(letters: readonly Entry<Event>[]): Promise<void> {
  for (const letter of letters) {
    const deletion = letter.headers?.['walrus-deletion']
    if (deletion) await mailService.forget(letter.key!)
    if (deletion !== 'true') await updateContacts([letter])
  }
}

const retries = await openWal('people-retries', { encoding })
const dead = await openWal('people-dead', { encoding })

const running = [
  wal.consumer('mail').run(updateContacts, { onError: 'dead-letter', deadLetter: retries, chunkMaxEntries: 1 }),
  retries.consumer('mail-again').run(retryContacts, { onError: 'dead-letter', deadLetter: dead, chunkMaxEntries: 1 }),
]

// ---- Erasing dead letters

/** Returns the index of the last deletion in `letters`. */
async function deleteLetters(letters: Wal<Event>, keys: string[]): Promise<number> {
  for (const key of keys) {
    // Without 'start', the read fails if retention has deleted the key's oldest letter.
    for await (const { headers } of letters.replay({ key, from: 'start' })) {
      if (headers?.['walrus-deletion']) await mailService.forget(key)
    }
  }
  return deleteKeys(letters, keys)
}

// A consumer can store a letter for a key until it has processed the deletion of that key.
async function eraseFromDeadLetters(keys: string[], deletion: number): Promise<void> {
  await wal.waitForProcessed('mail', deletion)
  const inRetries = await deleteLetters(retries, keys)

  await retries.waitForProcessed('mail-again', inRetries)
  const inDead = await deleteLetters(dead, keys)

  await compactUpTo(retries, inRetries)
  await compactUpTo(dead, inDead)
}

// ---- A read model

const database = new DatabaseSync('people.db')
database.exec(
  'PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; CREATE TABLE IF NOT EXISTS emails (person, key, email)',
)

const personOf = (key: string) => (key.startsWith('upload:') ? decodeURIComponent(key.split(':')[1]!) : key)

const model = readModel(wal, 'emails', {
  database,
  tables: ['emails'],
  apply({ key, data }) {
    if (data.email) database.prepare('INSERT INTO emails VALUES (?, ?, ?)').run(personOf(key!), key!, data.email)
  },
  onDelete: key => database.prepare('DELETE FROM emails WHERE person = ? OR key = ?').run(key, key),
})

// ---- A view

type EmailsByKey = Map<string, string>

const addresses = scanLog(wal, 'addresses', {
  initial: (): EmailsByKey => new Map(),
  evolve: (emails, { email }, { key }) => (email ? emails.set(key!, email) : emails),
  onDelete(emails, deleted) {
    // By person too, because retention may have deleted an upload whose address is still here.
    for (const key of emails.keys()) if (key === deleted || personOf(key) === deleted) emails.delete(key)
    return emails
  },
})

async function eraseFromView(deletion: number): Promise<void> {
  await firstValueFrom(addresses) // A view without a subscriber never saves.
  await wal.waitForProcessed('walrus.view.addresses', deletion)
}

// ---- The job

async function erase(people: string[]): Promise<void> {
  // A dead letter can outlive its entry. Search the logs in the order in which it passes through them.
  const keys = await keysOf(people, [wal, retries, dead])
  const deletion = await deleteKeys(wal, keys)
  await eraseFromDeadLetters(keys, deletion)
  await model.compact()
  await eraseFromView(deletion)
  await compactUpTo(wal, deletion)
}

// Usage
const person = randomUUID()
await wal.append({ type: 'Registered', email: 'ada@example.org' }, { key: person })
console.log((await firstValueFrom(addresses)).size) // 1
await erase([person]) // Only now is the request done.

for (const log of [wal, retries, dead]) await log.close()
await Promise.all(running)
