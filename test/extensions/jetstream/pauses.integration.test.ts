// With WALRUS_SOAK=1, this also prints how long writes pause.
import { setTimeout as sleep } from 'node:timers/promises'
import { jetstreamManager } from '@nats-io/jetstream'
import { beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { followJetStreamWal } from '../../../src/extensions/jetstream/index.js'
import { json } from '../../../src/index.js'
import { NatsCluster } from '../../helpers/jetstream/cluster.js'
import { eventually } from '../../helpers/jetstream/logs.js'
import { assertBuildIsFresh } from '../../helpers/project.js'
import { createLogOn, extractProgram, guideOpening, Program } from '../../helpers/samples/jetstream-programs.js'
import { IS_SOAK } from '../../helpers/tier.js'

/** Starts a write every 50 ms, and prints each one that is acknowledged. */
const workload = (write: string, handle: string, isWriter: string) => `
process.once('SIGTERM', () => ${handle}.close().finally(() => process.exit()))
setInterval(() => {
  const [key, startedAt] = [crypto.randomUUID(), Date.now()]
  const print = () => console.log(JSON.stringify({ key, startedAt, storedAt: Date.now(), isWriter: ${isWriter} }))
  ${write}.then(print, () => {})
}, 50)`
type Write = { key: string; startedAt: number; storedAt: number; isWriter: boolean }

const PROGRAMS = {
  standbys: guideOpening() + workload("wal.append('tea', { key })", 'wal', 'true'),
  'serveJetStreamWal()':
    extractProgram('One service on several hosts').replace(/await service\.call.*/, '') +
    workload("service.call('sell', key, 'tea')", 'service', 'service.isOwner'),
}
const SIGNALS = { 'closed writer': 'SIGTERM', 'killed writer': 'SIGKILL', 'frozen writer': 'SIGSTOP' }
type Fault = keyof typeof SIGNALS | 'killed NATS leader'
const FAULTS = (IS_SOAK ? [...Object.keys(SIGNALS), 'killed NATS leader'] : ['closed writer']) as Fault[]

const writesOf = (host: Program) => host.lines.map((line): Write => JSON.parse(line))

beforeAll(assertBuildIsFresh)

describe.for(Object.entries(PROGRAMS))("the guide's program with %s", ([way, code]) => {
  it.for(FAULTS)('keeps every acknowledged write after a %s', async fault => {
    const cluster = await NatsCluster.start()
    onTestFinished(() => cluster.remove())
    await createLogOn(cluster)
    const hosts = [1, 2, 3].map(() => new Program(cluster.rewriteAddresses(code)))
    const findWriter = () => eventually(() => hosts.find(host => writesOf(host).at(-1)?.isWriter))
    await findWriter()
    // Lets the standbys connect, and varies the moment between two of their checks.
    if (IS_SOAK) await sleep(4000 + 1000 * Math.random())

    const connection = await cluster.connect()
    const { streams } = await jetstreamManager(connection, { checkAPI: false })
    let survivors = hosts
    if (fault === 'killed NATS leader') await cluster.kill((await streams.info('WAL_sales')).cluster!.leader!)
    else {
      const writer = await findWriter()
      process.kill(writer.pid, SIGNALS[fault])
      survivors = hosts.filter(host => host !== writer)
    }

    const faultAt = Date.now()
    const later = () => survivors.flatMap(writesOf).filter(write => write.isWriter && write.startedAt > faultAt)
    await eventually(() => later().length > 0)
    const pauseMs = Math.min(...later().map(({ storedAt }) => storedAt)) - faultAt
    if (IS_SOAK) process.stdout.write(`Pause with ${way} after a ${fault}: ${pauseMs} ms\n`)

    await Promise.all(hosts.map(host => host.kill()))
    await using log = await followJetStreamWal(connection, 'sales', { encoding: json() })
    const stored = new Set((await log.replay().toArray()).map(({ key }) => key?.replace('upload::', '')))
    expect(hosts.flatMap(writesOf).filter(({ key }) => !stored.has(key))).toEqual([])
  })
})
