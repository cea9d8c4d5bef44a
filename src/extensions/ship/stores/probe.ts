import { randomBytes } from 'node:crypto'
import { StoreError } from './store.js'
import type { StoreClient } from './store-client.js'

const ROUNDS = 20
const WRITERS = 8

/**
 * Tests that conditional writes are atomic, which fencing depends on. Some servers ignore the condition, and others
 * enforce it only for requests that do not overlap.
 */
export async function probeConditionalWrites(client: StoreClient): Promise<void> {
  const prefix = `probe/${randomBytes(8).toString('hex')}`
  for (let round = 0; round <= ROUNDS; round++) {
    const name = `${prefix}-${round}`
    const problem = await (round === 0 ? writeTwice(client, name) : writeConcurrently(client, name))
    await client.delete(name).catch(error => {
      // A leftover probe object is harmless.
      if (!(error instanceof StoreError)) throw error
    })
    if (problem !== undefined)
      throw new StoreError('unsupported', `${problem}. Fencing requires a store that enforces If-None-Match on PUT.`)
  }
}

async function writeTwice(client: StoreClient, name: string): Promise<string | undefined> {
  if (!(await client.create(name, randomBytes(1024)))) return 'a conditional write to an unused name was rejected'
  if (await client.create(name, randomBytes(1024))) return 'a conditional write replaced an existing object'
  return undefined
}

async function writeConcurrently(client: StoreClient, name: string): Promise<string | undefined> {
  const bodies = Array.from({ length: WRITERS }, () => randomBytes(1024))
  const results = await Promise.all(bodies.map(body => client.put(name, body)))
  const winners = bodies.filter((_, i) => results[i] === 'created')
  if (winners.length > 1) return `${winners.length} of ${WRITERS} concurrent conditional writes succeeded`
  // There is no visible winner if its response was lost and the retry conflicted.
  const candidates = winners.length === 0 ? bodies : winners
  const stored = await client.get(name)
  return candidates.some(body => stored?.equals(body)) ? undefined : 'a successful conditional write was not stored'
}
