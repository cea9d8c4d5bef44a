// Runs one scenario. main.ts starts this as the first process of new namespaces, so its exit ends servers and hosts too.
import { setTimeout as sleep } from 'node:timers/promises'
import { LOSS_ALARMS } from './oracle.js'
import { Rig } from './rig.js'
import { SCENARIOS } from './scenarios.js'
import { say } from './waiting.js'

if (process.pid !== 1) throw new Error('This program changes the network and the mounts. Run "npm run soak -- rig".')

const [name = '', logDirectory = ''] = process.argv.slice(2)
const scenario = SCENARIOS[name]!
const rig = new Rig(scenario, logDirectory)
const { alarms, counts } = rig.oracle

/** Resolves with false if the hosts or the servers have stalled. */
async function run(): Promise<boolean> {
  try {
    await rig.start()
    await scenario.run(rig)
    await rig.finish()
    return true
  } catch (error) {
    say(`STALLED ${(error as Error).message}`)
    await Promise.race([rig.explainStall(), sleep(20_000)])
    return false
  }
}

const hasFoundLoss = () => LOSS_ALARMS.some(kind => alarms.has(kind))

/** After a loss, the hosts rightly refuse to continue, so a control does not wait for them. */
async function waitForLoss(): Promise<boolean> {
  while (!hasFoundLoss()) await sleep(100)
  return false
}

const hasFinished = await (scenario.isControl ? Promise.race([run(), waitForLoss()]) : run())
say(`${JSON.stringify(counts)}, alarms: ${[...alarms].join('; ') || 'none'}`)
const hasPassed = scenario.isControl ? hasFoundLoss() : hasFinished && alarms.size === 0
process.exit(hasPassed ? 0 : 1)
