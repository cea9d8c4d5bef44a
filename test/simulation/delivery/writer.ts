import { command } from '../../../src/index.js'
import { Random } from '../random.js'
import { clock, SECOND, sleep } from '../time.js'
import type { Message } from './model.js'
import type { Write } from './scenario.js'
import type { Service } from './service.js'

const BURST_LENGTH = 20

/** Appends at a fixed rate, like clients that do not wait for each other. A rejected append is not repeated. */
export async function write(service: Service, plan: Write): Promise<void> {
  const { model } = service
  const random = new Random(plan.seed)
  const anyKey = () => plan.key ?? (plan.keys > 0 && random.chance(0.95) ? `k${random.below(plan.keys)}` : undefined)

  function createMessages(): Message[] {
    if (plan.via === 'batch') return Array.from({ length: random.pick(2, 5) }, () => model.create(anyKey(), plan.bytes))
    const message = model.create(anyKey() ?? (plan.via === 'command' ? 'k0' : undefined), plan.bytes)
    if (message.key !== undefined) message.deletes = random.maybe(plan.deletes ?? 0, 'key', 'earlier')
    return [message]
  }

  async function appendAndConfirm(): Promise<void> {
    const { life } = service
    const messages = createMessages()
    const firstIndex = await append(service, plan, messages, anyKey() ?? 'k0')
    if (life !== service.life) return
    service.run.trace('appended', messages.length, 'at', firstIndex, messages[0]!.key, messages[0]!.deletes)
    for (const [offset, message] of messages.entries()) model.confirm(message, firstIndex + offset)
  }

  for (let count = 1; count <= plan.count && clock.now < service.plan.healsAt; count++) {
    if (service.isUp) void service.attempt(plan.via === 'command' ? 'command' : 'append', appendAndConfirm)
    if (plan.everyMs < SECOND) service.burstAt = clock.now
    if (plan.everyMs > 0 || count % BURST_LENGTH === 0) await sleep(plan.everyMs || 1)
  }
}

/** Resolves with the index of the first message. */
async function append(service: Service, plan: Write, messages: Message[], otherKey: string): Promise<number> {
  const { wal, counters } = service
  const { id, data, key, deletes } = messages[0]!
  switch (plan.via) {
    case 'append':
      return wal.append(data, { key, deletes })
    case 'producer':
      return wal.append(data, { key, deletes, producer: { id: 'producer', sequence: id + 1 } })
    case 'batch':
      return (await wal.appendEntries(messages.map(({ data, key }) => ({ data, key })))).firstIndex
    case 'command': {
      let attempts = 0
      const { lastIndex } = await command(wal, async context => {
        service.emit('command', ++attempts)
        await context.load(counters, key!)
        if (plan.thinkMs !== undefined) {
          await sleep(plan.thinkMs)
          await context.load(counters, otherKey)
        }
        context.append(key!, data, { deletes })
      })
      return lastIndex
    }
    case 'stream': {
      const stream = wal.writable({ input: 'entry' })
      await new Promise<void>((resolve, reject) => {
        stream.on('error', reject).end({ data, key, deletes }, (error?: Error) => (error ? reject(error) : resolve()))
      })
      return stream.firstIndex!
    }
  }
}
