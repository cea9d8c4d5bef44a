import { resize } from '../../../src/common/tuning.js'
import { Random } from '../../helpers/random.js'
import { calls } from './calls/application.js'
import { corrections } from './corrections/application.js'
import { delivery } from './delivery/application.js'
import { holds } from './holds/application.js'
import { positions } from './positions/application.js'
import { projection } from './projection/application.js'
import { recorder } from './recorder/application.js'
import { requests } from './requests/application.js'
import { type Application, Run, type RunOptions, type Scenario } from './run.js'
import { scan } from './scan/application.js'
import { snapshots } from './snapshots/application.js'
import { sweep } from './sweep/application.js'
import { tails } from './tails/application.js'
import { updates } from './updates/application.js'
import { replaceFeedScheduler } from './world/feeds.js'

const APPLICATIONS: Record<string, Application<object>> = {
  calls,
  delivery,
  snapshots,
  positions,
  projection,
  recorder,
  requests,
  scan,
  sweep,
  tails,
  updates,
  corrections,
  holds,
}

export function applicationOf(name: string): Application<object> {
  if (Object.hasOwn(APPLICATIONS, name)) return APPLICATIONS[name]!
  throw new TypeError(`The applications are ${Object.keys(APPLICATIONS).join(', ')}`)
}

export function generate(seed: number, application = chooseApplication(seed)): Scenario {
  const plan = applicationOf(application).generate(new Random(seed))
  // A generated scenario must equal its stored form, which has no undefined values.
  return JSON.parse(JSON.stringify({ application, seed, ...plan }))
}

function chooseApplication(seed: number): string {
  const names = Object.entries(APPLICATIONS).flatMap(([name, { weight }]) => Array<string>(weight).fill(name))
  return new Random(~seed).pick(...names)
}

export function simulate(scenario: Scenario, options: RunOptions = {}): Promise<Run> {
  replaceFeedScheduler()
  const application = applicationOf(scenario.application)
  const restoreSizes = resize(application.sizes ?? {})
  return new Run(options).execute(application, scenario).finally(restoreSizes)
}
