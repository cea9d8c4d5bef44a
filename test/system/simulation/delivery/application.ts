// A run has three phases. First, faults and operations happen. Then the world heals, and everything must be delivered.
// Finally, the log must accept a write and come to rest.
import type { Application } from '../run.js'
import { after, clock, MINUTE, SECOND, since, sleep } from '../time.js'
import { serveHttp } from '../world/network.js'
import { generate } from './generate.js'
import { watchErrors } from './oracles/errors.js'
import { checkExport } from './oracles/export.js'
import { watchHealth } from './oracles/health.js'
import { watchLiveness } from './oracles/liveness.js'
import { watchRetention } from './oracles/retention.js'
import { watchRetries } from './oracles/retries.js'
import { watchSafety } from './oracles/safety.js'
import { watchWork } from './oracles/work.js'
import { SAMPLE_INTERVAL_MS, takeSample } from './sample.js'
import { isValid, type Plan, REQUIRED } from './scenario.js'
import { Service } from './service.js'
import { stepsOf } from './steps.js'

/** How long the simulator waits for progress before it lets the oracles judge. */
const PATIENCE_MS = 10 * MINUTE

const ORACLES = [watchSafety, watchRetries, watchRetention, watchLiveness, watchWork, watchHealth, watchErrors]

export const delivery: Application<Plan> = {
  weight: 10,
  generate,
  required: REQUIRED,
  isValid,

  async run(scenario, run) {
    const service = new Service(scenario, run)
    for (const watch of ORACLES) watch(service)
    serveHttp(request => service.consumer(request.options.path!.slice(1)).serve(request))

    await service.start()
    await sleep(SECOND)
    startSampling(service)
    await runSteps(service)

    if (!(await waitUntil(() => service.isUp, scenario.healsAt))) return run.alarm('liveness:does-not-start')
    await catchUp(service)
    await comeToRest(service)
    await checkExport(service)
    await service.inTurn(() => service.stop())
  },
}

function startSampling(service: Service): void {
  after(SAMPLE_INTERVAL_MS, () => startSampling(service))
  if (!service.isUp) return
  const health = service.health()
  service.run.trace('health:', health.ok ? 'ok' : health.reasons)
  for (const consumer of service.consumers) consumer.emit('sample', takeSample(consumer, health))
  service.emit('sample', health)
}

async function runSteps(service: Service): Promise<void> {
  const steps = stepsOf(service)
  for (const step of service.plan.steps) {
    after(step.at, async () => {
      service.run.trace('STEP', step)
      await steps[step.do](step as never)
    })
  }
  // A restore that starts at the last moment takes this long.
  await sleep(service.plan.healsAt + 2 * MINUTE)
}

async function catchUp(service: Service): Promise<void> {
  const { healsAt } = service.plan
  await waitUntil(() => service.wal.status !== 'paused', healsAt)
  for (const consumer of service.consumers) {
    let endedAt = healsAt
    consumer.on('giveUp', () => (endedAt = clock.now))
    consumer.on('reply', (_call, { status }) => status === 200 && (endedAt = clock.now))
    const isWorking = () => consumer.ledger.heads().length > 0 && since(endedAt) < PATIENCE_MS
    while (isWorking()) await sleep(SAMPLE_INTERVAL_MS)
  }
  // The last checkpoints are stored, and retention frees their space.
  await sleep(3 * MINUTE)
  service.emit('caughtUp')
}

async function comeToRest(service: Service): Promise<void> {
  const { model, disk } = service
  // Of three consecutive ids with this key, one passes every filter.
  for (let count = 0; count < 3; count++) {
    const message = model.create('k1', 0)
    const result = await service.attempt('append', () => service.wal.append(message.data, message.options))
    if (result === undefined) return service.run.alarm('liveness:append-fails-after-healing')
    model.confirm(message, result.value)
    await sleep(SAMPLE_INTERVAL_MS)
  }
  // A commit without entries must leave the backlog too.
  await service.attempt('append', () => service.wal.appendBatch([], { producer: { id: 'idle', sequence: 1 } }))
  await sleep(5 * MINUTE)

  const before = disk.operations
  await sleep(2 * MINUTE)
  service.emit('caughtUp')
  service.emit('rest', service.health(), disk.operations - before)
}

async function waitUntil(condition: () => boolean, from: number): Promise<boolean> {
  while (!condition() && clock.now < from + PATIENCE_MS) await sleep(SAMPLE_INTERVAL_MS)
  return condition()
}
