import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import { jetstreamManager } from '@nats-io/jetstream'
import { expect, it, onTestFinished, vi } from 'vitest'
import { followJetStreamWal } from '../../src/extensions/jetstream/index.js'
import { json } from '../../src/index.js'
import { NatsCluster } from '../helpers/jetstream/cluster.js'
import { freePort, killProcess } from '../helpers/jetstream/server.js'
import { compileExamples } from '../helpers/samples/compile-examples.js'
import { createLogOn } from '../helpers/samples/jetstream-programs.js'

const eventually = <T>(check: () => T | Promise<T>) => vi.waitFor(check, { timeout: 100_000, interval: 100 })

async function startHost(script: string, cluster: NatsCluster) {
  const port = await freePort()
  const NATS_SERVERS = cluster.rewriteAddresses('127.0.0.1:4222,127.0.0.1:4223,127.0.0.1:4224')
  const env = { PORT: String(port), EMAIL_SECRET: 'for this test', NATS_SERVERS }
  const child = spawn(process.execPath, [script], { env, stdio: 'ignore' })
  onTestFinished(() => killProcess(child))

  const url = `http://127.0.0.1:${port}`
  async function send(method: string, path: string, body?: unknown) {
    const response = await fetch(url + path, { method, body: JSON.stringify(body) })
    return { status: response.status, body: await response.json() }
  }
  /** Repeats a request after status 503, as the guide tells clients to. */
  async function repeat(...request: Parameters<typeof send>) {
    let response = await send(...request)
    while (response.status === 503) response = await send(...request)
    return response
  }
  await eventually(async () => expect(await send('GET', '/health')).toEqual({ status: 200, body: 'ok' }))
  return { child, url, send, repeat }
}

type Host = Awaited<ReturnType<typeof startHost>>

it('keeps every booking through a clean stop, and the loss of the owner together with a server', async () => {
  const cluster = await NatsCluster.start()
  onTestFinished(() => cluster.remove())
  const script = join(await compileExamples('three-hosts'), 'event-sourced-service/service-on-three-hosts.js')
  const connection = await cluster.connect()
  await createLogOn(cluster, 'customers')
  // The first host is the owner, because the others start after it is healthy.
  const first = await startHost(script, cluster)
  const others = await Promise.all([startHost(script, cluster), startHost(script, cluster)])

  const seats: string[] = []
  /** Books through one host and reads through another, until `fault` has ended and five more bookings have succeeded. */
  async function bookDuring(fault: () => Promise<unknown>, [writer, reader]: Host[], method: 'send' | 'repeat') {
    async function book() {
      const [id, seat] = [`customer-${seats.length}`, `seat-${seats.length}`]
      expect(await writer![method]('PUT', `/${id}`, { email: `${id}@example.com` })).toMatchObject({ status: 200 })
      expect(await writer![method]('PUT', `/${id}/${seat}`)).toMatchObject({ status: 200 })
      expect(await reader![method]('GET', `/${id}`)).toMatchObject({ status: 200, body: { seats: [seat] } })
      seats.push(seat)
    }
    await book()
    let isOver = false
    const ended = fault().finally(() => {
      isOver = true
    })
    while (!isOver) await book()
    for (let i = 0; i < 5; i++) await book()
    await ended
  }

  // A clean stop fails no request.
  const stop = async () => {
    first.child.kill('SIGTERM')
    expect(await once(first.child, 'exit')).toEqual([0, null])
  }
  await bookDuring(stop, others, 'send')

  const hosts = [...others, await startHost(script, cluster)]
  const manager = await jetstreamManager(connection)
  const { cluster: replicas, config } = await manager.streams.info('WAL_customers')
  const writerSubject = config.subjects![0]!.replace(/\.(log|ctl)@/, '.writer@')
  const description = (await connection.request(writerSubject, '', { timeout: 60_000 })).string()
  const owner = hosts.find(({ child }) => description.startsWith(`process ${child.pid} `))!
  const survivors = hosts.filter(host => host !== owner)
  const feed = await fetch(`${survivors[0]!.url}/feed`)

  // A frozen process closes no connections, like a lost machine.
  const loseMachine = async () => {
    owner.child.kill('SIGSTOP')
    await cluster.kill(replicas!.leader!)
  }
  await bookDuring(loseMachine, survivors, 'repeat')

  // The former owner must not answer from the state that it had before it was frozen.
  const staleRead = owner.repeat('GET', '/seats')
  owner.child.kill('SIGCONT')
  expect(((await staleRead).body as string[]).toSorted()).toEqual(seats.toSorted())
  expect(await owner.repeat('PUT', `/customer-0/${seats.at(-1)}`)).toMatchObject({ status: 409 })

  let events = ''
  for await (const text of feed.body!.pipeThrough(new TextDecoderStream())) {
    events += text
    if (events.includes(`"${seats.at(-1)}"`)) break
  }
  expect(events).toContain(`"${seats.at(-1)}"`)

  // Each booking has four events, however often its requests were repeated.
  await using log = await followJetStreamWal(connection, 'customers', { encoding: json() })
  expect(await log.replay().toArray()).toHaveLength(4 * seats.length)
}, 300_000)
