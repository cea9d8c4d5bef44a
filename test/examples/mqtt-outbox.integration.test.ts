import { join } from 'node:path'
import { beforeAll, expect, it, vi } from 'vitest'
import { followWal, openWal } from 'walrus-wal'
import { openMqttOutbox } from '../../examples/integrations/mqtt-outbox.js'
import { freePort } from '../helpers/jetstream/server.js'
import { range } from '../helpers/log-fixture.js'
import { requireTools } from '../helpers/machine.js'
import { programDirectory, startProgram } from '../helpers/program.js'
import { compileExamples } from '../helpers/samples/compile-examples.js'
import { connect, startBroker } from './mosquitto-server.js'

requireTools('mosquitto')

const until = (condition: () => unknown) => vi.waitUntil(condition, { timeout: 60_000, interval: 5 })

let example: string
beforeAll(async () => {
  example = join(await compileExamples('mqtt-outbox'), 'integrations/mqtt.js')
})

it('delivers every stored message to Mosquitto through outages and kills', async () => {
  const [cwd, port] = [programDirectory(), await freePort()]
  const url = `mqtt://127.0.0.1:${port}`
  let broker = await startBroker(cwd, port)
  const received = new Set<number>()
  const subscriber = connect(url, { clientId: 'reader', clean: false, properties: { sessionExpiryInterval: 600 } })
  subscriber.on('message', (_, payload) => received.add(Number(payload)))
  await until(() => subscriber.connected)
  await subscriber.subscribeAsync('readings', { qos: 1 })
  const start = () => startProgram(cwd, example, url, 'readings', 'data')

  // The broker stops under a running publisher, which is then killed with a backlog.
  const first = start()
  first.child.stdin.write(`${range(1, 100).join('\n')}\n`)
  await until(() => received.size === 100)
  await broker.stop()
  first.child.stdin.write(`${range(101, 1500).join('\n')}\n${'x'.repeat(20_000)}\n`)
  await until(() => first.stdout.includes('stored 1501\n'))
  expect(await first.kill()).toBe('SIGKILL')

  // Killed while it sends the backlog.
  broker = await startBroker(cwd, port)
  const second = start()
  subscriber.on('message', () => received.size === 400 && second.kill())
  expect(await second.ended).toBe('SIGKILL')

  // The last one starts during an outage.
  await broker.stop()
  const third = start()
  // node:readline would split this line at U+2028, and publish an empty message.
  third.child.stdin.end('\u20281501\n')
  await until(() => third.stdout.includes('stored'))
  await startBroker(cwd, port)
  expect(await third.ended, third.stderr).toBe(0)

  await until(() => received.has(1501))
  expect([...received]).toEqual(range(1, 1501))
  await using rejected = await followWal(join(cwd, 'data/rejected'))
  expect(new Set((await rejected.replay().toArray()).map(({ data }) => data.length))).toEqual(new Set([20_000]))
})

it('refuses a topic that would block the outbox, and closes during an outage', async () => {
  const directory = programDirectory()
  const outbox = await openMqttOutbox(connect(`mqtt://127.0.0.1:${await freePort()}`), directory)
  for (const topic of ['', 'a/+', 'a/#', 'a\0']) await expect(outbox.publish(topic, 'x')).rejects.toThrow('topic')
  await outbox.publish('a/b', 'x')
  await Promise.all([outbox.close(), outbox.running])

  await using wal = await openWal(join(directory, 'outbox'))
  expect(wal.consumer('mqtt').lagEntries).toBe(1)
})
