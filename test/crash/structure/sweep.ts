import { resize } from '../../../src/core/tuning.js'
import { Random } from '../../../src/testing/simulation/random.js'
import { useRandomBytesOf } from '../determinism.js'
import { Violation } from '../violation.js'
import { judge } from './judge.js'
import { mutate } from './mutations.js'
import { makeStates } from './states.js'

export interface StructureOutcome {
  directories: number
  failures: string[]
}

const MAX_FAILURES = 5

/** Damages directories by structure, `count` of them, from the states of one log. The same seed makes the same ones. */
export async function sweepStructure(seed: number, count: number, only?: number): Promise<StructureOutcome> {
  const outcome: StructureOutcome = { directories: 0, failures: [] }
  const restore = useRandomBytesOf(seed)
  // Logs of a few segments have indexes and an inventory then, which are damaged and mixed as everything else.
  const restoreSizes = seed % 4 === 0 ? () => undefined : resize({ indexMinBytes: 256, inventoryMinSegments: 1 })
  try {
    const { own, relatives, known } = await makeStates(seed % 3 === 2 ? 'ndjson' : 'binary', seed)
    for (let i = 0; i < count && outcome.failures.length < MAX_FAILURES; i++) {
      const random = new Random(seed * 1_000_003 + i)
      const files = new Map(own[random.below(own.length)])
      const done = mutate({ files, others: [...own, ...relatives], random })
      if (only !== undefined && only !== i) continue
      outcome.directories++
      await judge(files, known).catch(error => {
        if (!(error instanceof Violation)) throw error
        outcome.failures.push(`seed ${seed}, directory ${i}: ${error.message}\n  ${done.join('\n  ')}`)
      })
    }
  } finally {
    restoreSizes()
    restore()
  }
  return outcome
}
