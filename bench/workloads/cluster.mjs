// The service of service.mjs on three hosts, each of which is a process. See lib/servers.mjs for the servers.
import assert from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'
import { lacksServers, startNatsCluster, startPostgresCluster } from '../lib/servers.mjs'
import { importBuild } from '../lib/stores.mjs'
import { contender, startWorkers } from './service.mjs'

const WARM_UP_OPERATIONS = 15_000
const BEFORE_FAULT_MS = 2000
/** A longer pause is reported as this long. */
const AFTER_FAULT_MS = 20_000

async function skip({ root }) {
  const { serveJetStreamWal } = await importBuild(root, 'jetstream')
  return serveJetStreamWal === undefined ? 'a build has no serveJetStreamWal()' : lacksServers()
}

async function streamLeader(servers) {
  const { connect } = await import('@nats-io/transport-node')
  const connection = await connect({ servers })
  const info = await connection.request('$JS.API.STREAM.INFO.WAL_accounts', '', { timeout: 5000 })
  await connection.close()
  return info.json().cluster.leader
}

/** Measures the longest time in which one of the remaining hosts stored no command. */
function failover(victim, signal) {
  async function setUp(context) {
    const { servers, processes } = await startNatsCluster(context)
    const workers = await startWorkers(context, { store: 'jetstream', servers })
    await workers[0]('open')

    return async () => {
      const areOwners = await Promise.all(workers.map(ask => ask('isOwner')))
      const lost = victim === 'host' ? workers[areOwners.indexOf(true)].child : processes[await streamLeader(servers)]
      const until = Date.now() + BEFORE_FAULT_MS + AFTER_FAULT_MS
      const pauses = workers.filter(ask => ask.child !== lost).map(ask => ask('longestPauseMs', { until }))

      await sleep(BEFORE_FAULT_MS)
      assert.ok(lost.kill(signal))
      try {
        return Math.max(...(await Promise.all(pauses))) / 1000
      } finally {
        lost.kill('SIGKILL')
      }
    }
  }
  return { unit: 's', target: 10, singleRound: true, skip, contenders: { 'walrus-wal': setUp } }
}

const onServers = (store, startServers) =>
  contender(store, { measured: 'operations', warmUpOperations: WARM_UP_OPERATIONS, startServers })

export const cluster = [
  {
    name: 'three-hosts',
    title: 'The service on three hosts, against PostgreSQL with two standbys',
    unit: 'operations/s',
    target: 0.8,
    warmUpMs: 1,
    skip,
    contenders: {
      'walrus-wal': onServers('jetstream', async context => ({ servers: (await startNatsCluster(context)).servers })),
      PostgreSQL: onServers('postgres', startPostgresCluster),
    },
  },
  // A frozen process stands for a lost machine, because it closes no connections.
  { name: 'failover-host-killed', title: 'Pause when the owner is killed', ...failover('host', 'SIGKILL') },
  { name: 'failover-host-lost', title: "Pause when the owner's machine is lost", ...failover('host', 'SIGSTOP') },
  { name: 'failover-server-killed', title: 'Pause when the NATS leader is killed', ...failover('server', 'SIGKILL') },
  {
    name: 'failover-server-lost',
    title: "Pause when the NATS leader's machine is lost",
    ...failover('server', 'SIGSTOP'),
  },
]
