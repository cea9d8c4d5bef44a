import { resize } from '../../../../src/common/tuning.js'
import { Random } from '../../../../src/extensions/testing/simulation/random.js'
import { Violation } from '../../../helpers/model/violation.js'
import { seedRandomBytes } from '../determinism.js'
import { checkDirectory } from './check.js'
import { mutate } from './mutations.js'
import { takeSnapshots } from './snapshots.js'

export interface StructureOutcome {
  directories: number
  failures: string[]
}

const MAX_FAILURES = 5

/** Builds `count` corrupt directories from the snapshots of one log and checks each. Deterministic for a seed. */
export async function sweepStructure(seed: number, count: number, only?: number): Promise<StructureOutcome> {
  const outcome: StructureOutcome = { directories: 0, failures: [] }
  const restore = seedRandomBytes(seed)
  // Lower the threshold so that small logs have index files to corrupt.
  const restoreSizes = seed % 4 === 0 ? () => undefined : resize({ indexMinBytes: 256 })
  try {
    const { own, others, known } = await takeSnapshots(seed % 3 === 2 ? 'ndjson' : 'binary', seed)
    for (let i = 0; i < count && outcome.failures.length < MAX_FAILURES; i++) {
      const random = new Random(seed * 1_000_003 + i)
      const files = new Map(own[random.below(own.length)])
      const done = mutate({ files, others: [...own, ...others], random })
      if (only !== undefined && only !== i) continue
      outcome.directories++
      await checkDirectory(files, known).catch(error => {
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
