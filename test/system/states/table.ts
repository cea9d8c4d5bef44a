// States x calls x sequels x sync policies. docs/internals/testing.md explains the table, and how to run one part of it.
import crypto from 'node:crypto'
import { callbackify } from 'node:util'
import zlib from 'node:zlib'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { resize } from '../../../src/common/tuning.js'
import { CALLS } from './calls/index.js'
import type { Calls } from './calls/row.js'
import { ALL_WRITES } from './calls/writer.js'
import { type Cell, runCell } from './cell.js'
import { forgetRecoveries } from './recover.js'
import { createTemplate } from './scene.js'
import { SEQUELS, type Sequel } from './sequels.js'
import { POLICIES, type Policy, STATES, type State } from './states.js'

type Tier = 'unit' | 'integration' | 'soak'

/** Most claims are hardest to keep while some entries are not synced, so 'interval' gets two turns. */
const TURNS: Policy[] = ['interval', 'always, with fsync', 'never', 'interval', 'always, with O_DSYNC']

/**
 * The whole table takes minutes, so each cell belongs to one tier. Where a tier does not try all, states and policies take turns.
 * - The unit tier has each call in each state, each call with each sequel, and ALL_WRITES in each state with each sequel.
 * - The integration tier adds the default policy, the essential sequels in each state, and the others in every fourth.
 * - The soak tier has the rest.
 */
function tierOf({ state, calls, sequel, policy }: Cell): Tier {
  const states = Object.values(STATES).filter(other => isPossible(other, calls, sequel))
  const turn = CALLS.indexOf(calls) + Object.values(SEQUELS).indexOf(sequel) + states.indexOf(state)
  const policies = state.policies ?? TURNS
  const isPlain = sequel === SEQUELS['the state ends']
  const isEverywhere = isPlain || calls === ALL_WRITES

  if (policy === (isPlain ? 'interval' : policies[turn % policies.length])) {
    if (isEverywhere || turn % states.length === 0) return 'unit'
    if (sequel.isEssential || turn % 4 === 0) return 'integration'
  }
  return isEverywhere && policy === 'always, with O_DSYNC' ? 'integration' : 'soak'
}

function isPossible(state: State, calls: Calls, sequel: Sequel): boolean {
  return sequel.statuses.includes(state.status) && (calls.hasFollower === true || !state.needsFollower)
}

function cellsOf(state: State, calls: Calls): (Cell & { name: string })[] {
  const policies = state.policies ?? (Object.keys(POLICIES) as Policy[])
  return Object.entries(SEQUELS)
    .filter(([, sequel]) => isPossible(state, calls, sequel))
    .flatMap(([name, sequel]) => policies.map(policy => ({ name, state, calls, sequel, policy })))
}

/** Counts instead of drawing ids and salts, so that equal cells leave equal files, which are recovered only once. */
async function withCountedIds<T>(run: () => Promise<T>): Promise<T> {
  const { randomBytes } = crypto
  let count = 0
  crypto.randomBytes = (size: number) => Buffer.alloc(size, `${++count},`)
  try {
    return await run()
  } finally {
    crypto.randomBytes = randomBytes
  }
}

/** The disk cannot see work in the thread pool, and would take the log for idle. Returns a function that undoes this. */
function inlineZlib(name: 'deflateRaw' | 'gunzip'): () => void {
  const original = zlib[name]
  const inline = async (bytes: Buffer, options: zlib.ZlibOptions) => zlib[`${name}Sync`](bytes, options)
  Object.defineProperty(zlib, name, { value: callbackify(inline) })
  return () => Object.defineProperty(zlib, name, { value: original })
}

export function describeTable(...tiers: Tier[]): void {
  // With these sizes, a reader that lags by a few entries has to go to the disk.
  beforeAll(() => resize({ arenaBytes: 12_288, commitMaxBytes: 12_288, tailCacheBytes: 6144, firstWindowBytes: 1024 }))
  beforeAll(() => inlineZlib('deflateRaw'))
  beforeAll(() => inlineZlib('gunzip'))
  beforeAll(createTemplate)
  afterAll(forgetRecoveries)

  for (const [stateName, state] of Object.entries(STATES))
    describe(`a log that ${stateName}`, () => {
      for (const calls of CALLS) {
        const cells = cellsOf(state, calls).filter(cell => tiers.includes(tierOf(cell)))
        if (cells.length === 0) continue

        it(calls.name, async () => {
          const problems: string[] = []
          for (const cell of cells)
            for (const problem of await withCountedIds(() => runCell(cell)))
              problems.push(`If ${cell.name} (sync: ${cell.policy}): ${problem}`)
          expect(problems.join('\n')).toBe('')
        })
      }
    })
}
