// An event-sourced service in one process: commands on long keys with `snapshots`, a read model, checkpoints and erasure.
import type { Random } from '../../../helpers/random.js'
import type { Application } from '../run.js'
import { SECOND } from '../time.js'
import { KEYS, OPERATIONS } from './commands.js'
import { FAULTS } from './read-model.js'
import { type Plan, Service, type Step } from './service.js'

function generateStep(random: Random): Step {
  const key = random.pick(...KEYS)
  const pauseMs = random.pick(0, 0, 1, 5, 300, 300, 6 * SECOND, 40 * SECOND)
  const choice = random.below(100)
  if (choice < 45) {
    const beside = random.some(random.pick(0, 0.3, 0.7), ...OPERATIONS)
    const [count, events] = [1 + random.below(3), 10 + random.below(100)]
    return { pauseMs, do: 'commands', key, count, events, beside, thenQuery: random.maybe(0.3, true) }
  }
  if (choice < 58) return { pauseMs, do: 'query', fault: random.maybe(0.5, ...FAULTS) }
  if (choice < 64) return { pauseMs, do: 'checkpoint' }
  if (choice < 70) return { pauseMs, do: 'erase', key }
  if (choice < 78) {
    const cut = random.pick('truncateAfter', 'truncateAfter', 'truncateBefore', 'reset')
    return { pauseMs, do: cut, count: random.pick(0, random.below(150), random.below(150)) }
  }
  if (choice < 83)
    return { pauseMs, do: 'fillDisk', freeBytes: random.pick(0, 4096, 20_000), forMs: random.pick(50, 20 * SECOND) }
  if (choice < 86) return { pauseMs, do: 'flipBit', bytesBeforeEnd: 1 + random.below(150) }
  if (choice < 90) return { pauseMs, do: random.pick('failSync', 'failCheckpointSync') }
  return { pauseMs, do: random.pick('crash', 'crash', 'kill', 'restart', 'deploy') }
}

export const snapshots: Application<Plan> = {
  weight: 1,
  required: ['steps', 'do', 'pauseMs', 'key', 'count', 'events', 'freeBytes', 'forMs', 'bytesBeforeEnd'],
  generate: random => ({
    sync: random.pick('always', 'never'),
    diskLatencyMs: random.pick(0, 0.2, 3),
    maxCached: random.maybe(0.4, 0, 1),
    segmentMaxBytes: random.maybe(0.5, 65_536),
    applyMs: random.maybe(0.5, 1),
    steps: Array.from({ length: 20 + random.below(15) }, () => generateStep(random)),
  }),
  run: (scenario, run) => new Service(scenario, run).run(),
}
