// Tails and replays start at any moment. Each delivers every entry from its start on, or fails for a reason.
import type { WalFollower } from '../../../../../src/index.js'
import { Random } from '../../../../helpers/random.js'
import { type History, type Pace, planRead, Reading, type ReadPlan } from '../../../../helpers/readers/reading.js'
import { after, clock, MINUTE, SECOND, sleep } from '../../time.js'
import type { Payload } from '../model.js'
import type { Actions } from '../scenario.js'
import type { Service } from '../service.js'

/** Starts one reader after another, mostly while a write, a rotation or a deletion is under way. */
export async function startReaders(service: Service, { count, seed }: Actions['read']): Promise<void> {
  const random = new Random(seed)
  for (let started = 0; started < count && clock.now < service.plan.healsAt; started++) {
    if (service.isUp) startReader(service, random)
    await new Promise(resolve => {
      const moment = random.pick('write', 'write', 'commit', 'rotate', 'remove', 'now')
      if (moment === 'write') service.once('write', () => resolve(undefined))
      else if (moment !== 'now') service.wal.once(moment, resolve)
      after(moment === 'now' ? 0 : random.below(MINUTE), () => resolve(undefined))
    })
    if (random.chance(0.5)) await sleep(random.next() * 10 * (service.plan.diskLatencyMs ?? 0))
  }
}

function startReader(service: Service, random: Random): void {
  // The model does not know when a follower notices a cut. One at the instant of the open can have come after it.
  const follower = service.cutAt < service.openedAt ? service.follower : undefined
  const log = random.pick(service.wal, follower ?? service.wal)
  const plan = planRead(random, log, { key: `k${random.below(3)}`, timestamp: Date.now() - random.below(MINUTE) })
  // A read with an end delays retention, which has an oracle of its own.
  const isEndless = plan.request.live && plan.request.to === undefined
  const pauseMs = random.pick(10, SECOND, isEndless ? MINUTE : SECOND)
  const pausesAt = random.maybe(0.5, 'call', 'delivery')
  void checkRead(service, log, plan, {
    ready: pausesAt === 'call' ? sleep(pauseMs) : undefined,
    afterDelivery: isFirst => isFirst && pausesAt === 'delivery' && sleep(pauseMs),
  })
}

/** Resolves when the read has ended and is judged. */
export async function checkRead(
  service: Service,
  log: WalFollower<Payload>,
  plan: ReadPlan,
  pace?: Pace,
): Promise<void> {
  const { run, life, model } = service
  const operation = { name: 'read', startedAt: clock.now, expected: ['WAL_TRUNCATED'] }
  const history = historyOf(service)
  if (log === service.wal && log.committedIndex < Math.min(model.lastIndex, history.keptIndex()))
    run.alarm('safety:acknowledged-entry-not-committed', `entry ${model.lastIndex}`)
  const reading = new Reading(log, log, plan, history, pace)
  run.trace('read', log === service.wal ? 'of the writer:' : 'of the follower:', `${reading}`)
  service.readers++

  function judge(): void {
    const fault = life === service.life && reading.fault()
    if (fault) run.alarm(`safety:reader:${fault.kind}`, fault.detail)
  }
  function judgeAtRest(): void {
    if (life === service.life && reading.isBehind) run.alarm('liveness:reader-stalls', `${reading}`)
  }

  service.on('ending', judge).on('rest', judgeAtRest)
  await reading.ended
  run.trace('read ended:', `${reading}`, reading.error?.message)
  if (life === service.life && reading.error) service.emit('rejection', operation, reading.error)
  if (plan.way === 'reverse' && reading.error?.code === 'WAL_CORRUPT') service.emit('bisected', reading.error)
  // The acknowledgments of what the reader has passed can still be on their way.
  await sleep(SECOND)
  judge()
  service.off('ending', judge).off('rest', judgeAtRest)
}

function historyOf({ model }: Service): History<Payload> {
  const calledAt = clock.now
  return {
    nextSerial: model.messages.length,
    keptIndex: () => model.keptIndexSince(calledAt),
    entries: () =>
      model.between(0, Infinity).map(message => ({
        serial: message.id,
        index: message.index!,
        key: message.key,
        timestamp: message.options.timestamp,
        mayBeErased: message.mayBeErased === true,
        endAtTruncation: message.endAtTruncation,
        get mayBeHidden() {
          return message.deletes === 'key' || model.isDeleted(message)
        },
      })),
    serialOf({ index, data }) {
      const message = model.messages[data.id]
      return message?.data.filler === data.filler && (message.index ?? index) === index ? data.id : undefined
    },
  }
}
