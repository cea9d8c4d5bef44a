import { randomBytes } from 'node:crypto'
import { PROBE_PREFIX } from './names.js'
import type { StoreCaller } from './store-caller.js'
import { StoreError } from './store-error.js'

const ROUNDS = 20
const WRITERS = 8
/** A store that is out of space may take empty objects still. */
const BYTES = 1024

/**
 * Finds out whether the store lets one writer only have a name: one after the other, and eight at once, twenty times. Rejects with a
 * StoreError of kind 'unsupported' that names the step that failed. What it stores it deletes.
 */
export async function probeExclusive(caller: StoreCaller): Promise<{ rounds: number; writers: number }> {
  const run = `${PROBE_PREFIX}${randomBytes(8).toString('hex')}`
  const made: string[] = []
  // Of a request without an answer nobody knows what became of it: the step is done again under another name.
  const step = (work: (name: string) => Promise<void>) =>
    caller.again('trying out the store', () => {
      const name = `${run}-${made.length}`
      made.push(name)
      return work(name)
    })
  try {
    await step(name => inTurn(caller, name))
    for (let round = 1; round <= ROUNDS; round++) await step(name => atOnce(caller, name, round))
    return { rounds: ROUNDS, writers: WRITERS }
  } finally {
    await Promise.all(made.map(name => caller.delete(name).catch(ignoreRetained)))
  }
}

async function inTurn(caller: StoreCaller, name: string): Promise<void> {
  const bytes = randomBytes(BYTES)
  const first = await caller.putOnce(name, bytes)
  if (first !== 'created') throw refusal(caller, 'a name that nobody had was taken')
  const again = await caller.putOnce(name, randomBytes(BYTES))
  if (again !== 'exists') throw refusal(caller, 'a second object was stored under a name that had one')
  const stored = await caller.get(name)
  if (stored === undefined || !stored.equals(bytes))
    throw refusal(caller, 'another object than the first was kept under its name')
}

async function atOnce(caller: StoreCaller, name: string, round: number): Promise<void> {
  const bodies = Array.from({ length: WRITERS }, () => randomBytes(BYTES))
  const step = `in round ${round} of ${ROUNDS}, with ${WRITERS} writers at once,`
  const outcomes = await Promise.all(bodies.map(bytes => caller.putOnce(name, bytes)))
  const winners = outcomes.flatMap((outcome, i) => (outcome === 'created' ? [bodies[i]!] : []))
  if (winners.length !== 1)
    throw refusal(caller, `${step} ${winners.length} of them were told that the name was theirs`)
  const stored = await caller.get(name)
  if (stored === undefined || !stored.equals(winners[0]!))
    throw refusal(caller, `${step} another object than the winner's was kept`)
}

function refusal(caller: StoreCaller, step: string): StoreError {
  const message = `${caller.store.name} cannot keep two writers apart, so no archive is made there: ${step}`
  return new StoreError('unsupported', message)
}

function ignoreRetained(error: unknown): void {
  // What stays of a probe harms nobody: its names are never used again.
  if (!(error instanceof StoreError)) throw error
}
