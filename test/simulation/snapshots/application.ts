// A service that runs commands on long keys with `snapshots`, and erases customers.
import type { Random } from '../random.js'
import type { Application } from '../run.js'
import { SECOND } from '../time.js'
import { type Plan, Service, type Step } from './service.js'

function generateStep(random: Random): Step {
  const key = `customer-${random.below(3)}`
  const pauseMs = random.pick(0, 0, 1, 5, 300, 6 * SECOND)
  const choice = random.below(100)
  if (choice < 50) return { pauseMs, do: 'commands', key, count: 1 + random.below(3), events: 10 + random.below(100) }
  if (choice < 60) return { pauseMs, do: 'erase', key }
  if (choice < 64) return { pauseMs, do: 'truncateAfter', count: random.below(150) }
  if (choice < 72)
    return { pauseMs, do: 'fillDisk', freeBytes: random.pick(0, 4096, 20_000), forMs: random.pick(50, 20 * SECOND) }
  if (choice < 76) return { pauseMs, do: 'flipBit', bytesBeforeEnd: 1 + random.below(150) }
  if (choice < 80) return { pauseMs, do: 'deploy' }
  return { pauseMs, do: random.pick('crash', 'crash', 'kill', 'restart') }
}

export const snapshots: Application<Plan> = {
  weight: 1,
  required: ['steps', 'do', 'pauseMs', 'key', 'count', 'events', 'freeBytes', 'forMs', 'bytesBeforeEnd'],
  generate: random => ({
    sync: random.pick('always', 'never'),
    diskLatencyMs: random.pick(0, 0.2, 3),
    maxCached: random.maybe(0.5, 0, 1),
    segmentMaxBytes: random.maybe(0.5, 65_536),
    steps: Array.from({ length: 15 + random.below(15) }, () => generateStep(random)),
  }),
  run: (scenario, run) => new Service(scenario, run).run(),
}
