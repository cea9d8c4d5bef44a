import { readdirSync, statSync, truncateSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { OPERATOR, urlOf } from './commands.js'
import type { Host, HostSettings } from './hosts.js'
import { HOSTS } from './machines.js'
import type { Rig } from './rig.js'
import { CHECKPOINTS, LOG, type ServerSettings, SNAPSHOTS, STREAMS } from './servers.js'
import { say, until } from './waiting.js'

export interface Scenario extends ServerSettings, HostSettings {
  /** A control makes NATS lose acknowledged entries, and passes only if the oracle notices. */
  isControl?: boolean
  run(rig: Rig): Promise<void>
}

/** Long enough for an election, a takeover, and the move of a connection to another server. */
const PARTITION_MS = 16_000

/** scripts/install-test-tools.sh --soak installs it beside nats-server. */
const NEXT_RELEASE = 'nats-server-next'
/** See "Stale reads" in docs/reference/jetstream.md. */
const STALE_AFTER_ELECTION_MS = 3000

/** `drop` gets the server that leads everything, and the machine of the writer. */
type Partition = (leader: string, writer: string) => void

async function partition(rig: Rig, name: string, drop: Partition, during = () => sleep(PARTITION_MS)): Promise<void> {
  const leader = await rig.gatherLeaders()
  const writer = await rig.progress()
  await rig.fault(`${name}; ${leader} leads`, () => {
    drop(leader, writer.machine)
    return during()
  })
}

async function flap(rig: Rig, name: string, drop: Partition, times: { downMs: number; upMs: number; rounds: number }) {
  await rig.gatherLeaders()
  await rig.fault(name, async () => {
    for (let round = 0; round < times.rounds; round++) {
      drop(await rig.servers.leader(), rig.hosts.writer?.machine ?? HOSTS[0]!)
      await sleep(times.downMs)
      rig.network.heal()
      await sleep(times.upMs)
    }
  })
}

/** Only the leader and a witness get the newest entries. The witness is harmed, and returns beside the third server. */
async function harmOnlyWitness(rig: Rig, name: string, harm: (witness: string) => Promise<void>): Promise<void> {
  const { servers } = rig
  const leader = await rig.gatherLeaders()
  const [witness, laggard] = servers.others(leader) as [string, string]
  await rig.fault(`${name}; ${leader} leads, ${witness} is the witness, and ${laggard} is behind`, async () => {
    servers.disk(witness).save()
    await servers.stop([laggard])
    await rig.progress()
    await sleep(3000)
    await servers.stop([leader])
    await harm(witness)
    servers.start(witness, laggard)
    await rig.allowProgress(40_000)
    servers.start(leader)
  })
}

function cutNewestFile(folder: string): void {
  const blocks = readdirSync(folder).filter(name => name.endsWith('.blk'))
  const path = `${folder}/${Math.max(...blocks.map(name => Number.parseInt(name, 10)))}.blk`
  truncateSync(path, Math.floor(statSync(path).size / 2))
}

/** One server's files are cut short, and it leads again. "A damaged server" in the reference has the remedy. */
async function damageFiles(rig: Rig, streams: string[]): Promise<void> {
  const { servers, hosts } = rig
  const leader = await rig.gatherLeaders()
  hosts.mayReportLoss = true
  await rig.fault(`the newest files of ${streams} are cut short on ${leader}`, async () => {
    await sleep(4000)
    await servers.stop([leader], 'SIGTERM')
    for (const stream of streams)
      cutNewestFile(`${servers.disk(leader).path}/data/jetstream/APP/streams/${stream}/msgs`)
    servers.start(leader)
    await rig.progress()
    // NATS may notice the damage, and keep the server from leading.
    await servers.moveLeadersTo(leader, 30_000).catch(error => say(`  ${error.message}`))
    await sleep(6000)
    await hosts.restart()
    await rig.allowProgress(15_000)
    await servers.restartWithEmptyDisk(leader)
  })
}

/** Unlike a killed process, a machine that is cut off keeps running. The others must continue without it. */
async function cutOffMachines(rig: Rig): Promise<void> {
  const { network, servers } = rig
  const writes = () => rig.writes()
  await partition(rig, 'the writer is cut off', (_, writer) => network.isolate([writer]), writes)
  await partition(rig, 'the leader is cut off', leader => network.isolate([leader]), writes)

  // The worst case: the writer is connected to the leader, and both still answer each other.
  await rig.gatherLeaders((await rig.progress()).server)
  await partition(rig, 'both are cut off together', (leader, writer) => network.isolate([leader, writer]), writes)
  const cutOneRoute = (leader: string) => network.cut([leader], servers.others(leader).slice(0, 1))
  await partition(rig, 'the leader and one follower are cut apart', cutOneRoute)
}

/** The writer, or the owner of a service, ends in each way. */
async function loseWriters(rig: Rig): Promise<void> {
  const { hosts, servers } = rig
  async function harmWriter(name: string, harm: (writer: Host) => unknown): Promise<void> {
    const writer = await rig.progress()
    await rig.fault(name, () => harm(writer))
  }

  await harmWriter('the writer closes', writer => {
    hosts.send(writer, 'close')
    return writer.exited
  })
  await harmWriter('the writer is killed', ({ machine }) => hosts.restart([machine]))
  await harmWriter('the writer freezes, and wakes up after a takeover', async ({ child }) => {
    child.kill('SIGSTOP')
    await rig.writes()
    child.kill('SIGCONT')
  })

  const leader = await rig.gatherLeaders()
  await harmWriter(`the writer and the leader ${leader} are killed`, ({ machine }) =>
    Promise.all([servers.stop([leader]), hosts.restart([machine])]),
  )
  servers.start(leader)
}

export const SCENARIOS: Record<string, Scenario> = {
  hosts: { run: loseWriters },

  partitions: { run: cutOffMachines },

  minority: {
    async run(rig) {
      for (const leader of ['n2', 'n1']) {
        await rig.connectHostsTo('n1')
        await rig.gatherLeaders(leader)
        await rig.fault(`n1 loses its peers, and keeps both hosts; ${leader} leads`, async () => {
          rig.network.cut(['n1'], rig.servers.others('n1'))
          await rig.writes()
          await rig.progress()
        })
      }
    },
  },

  'one-way': {
    async run(rig) {
      const { network, servers } = rig
      const deafen = (server: string) => network.dropOneWay(servers.others(server), [server])
      const mute = (server: string) => network.dropOneWay([server], servers.others(server))
      await partition(rig, 'the leader hears nothing from its peers', deafen)
      await partition(rig, 'its peers hear nothing from the leader', mute)
      await partition(rig, 'a follower hears nothing from its peers', leader => deafen(servers.others(leader)[0]!))
      await partition(rig, 'the writer hears nothing', (_, writer) => network.dropOneWay(servers.names, [writer]))
      await partition(rig, 'nobody hears the writer', (_, writer) => network.dropOneWay([writer], servers.names))
    },
  },

  /** No host is connected to the server that has the fault. */
  'one-way-elsewhere': {
    async run(rig) {
      const { network, servers } = rig
      await rig.connectHostsTo('n1')
      await rig.gatherLeaders('n2')
      await partition(rig, 'n3 hears nothing from its peers', () => network.dropOneWay(servers.others('n3'), ['n3']))
      await rig.gatherLeaders('n2')
      await partition(rig, 'its peers hear nothing from n2', () => network.dropOneWay(['n2'], servers.others('n2')))
    },
  },

  flapping: {
    async run(rig) {
      const cutLeader: Partition = leader => rig.network.cut([leader], rig.servers.others(leader))
      const cutWriter: Partition = (_, writer) => rig.network.isolate([writer])
      await flap(rig, 'the leader flaps quickly', cutLeader, { downMs: 1500, upMs: 700, rounds: 6 })
      await flap(rig, 'each leader is cut off in turn', cutLeader, { downMs: 7000, upMs: 2000, rounds: 4 })
      await flap(rig, 'the writer flaps', cutWriter, { downMs: 5500, upMs: 1500, rounds: 4 })
    },
  },

  'lame-duck': {
    async run(rig) {
      for (const server of rig.servers.names) {
        await rig.gatherLeaders(server)
        await rig.fault(`the leader ${server} restarts as a lame duck`, async () => {
          await rig.servers.stop([server], 'SIGUSR2')
          rig.servers.start(server)
        })
      }
    },
  },

  /** Each server leads before and after its upgrade, and is then cut off, so both releases meet in elections. */
  upgrade: {
    program: 'nats-server',
    async run(rig) {
      const { network, servers } = rig
      for (const server of servers.names) {
        await rig.gatherLeaders(server)
        const before = await servers.version(server)
        await rig.fault(`the leader ${server} is upgraded from ${before}`, async () => {
          await servers.stop([server], 'SIGUSR2')
          servers.programs.set(server, NEXT_RELEASE)
          servers.start(server)
        })
        const after = await servers.version(server)
        if (after === before) throw new Error(`${NEXT_RELEASE} has the same version as nats-server`)

        await rig.gatherLeaders(server)
        await partition(
          rig,
          `${server} has ${after}, and is cut off`,
          leader => network.isolate([leader]),
          () => rig.writes(),
        )
      }
    },
  },

  'served-partitions': { isServed: true, run: cutOffMachines },

  'served-owners': {
    isServed: true,
    hasDisks: true,
    async run(rig) {
      const { network, servers } = rig
      await loseWriters(rig)
      await partition(rig, 'the owner hears nothing', (_, owner) => network.dropOneWay(servers.names, [owner]))
      await partition(rig, 'nobody hears the owner', (_, owner) => network.dropOneWay([owner], servers.names))
      const cutOwner: Partition = (_, owner) => network.isolate([owner])
      await flap(rig, 'the owner flaps', cutOwner, { downMs: 5500, upMs: 1500, rounds: 3 })
      await rig.fault('all servers lose power', async () => {
        await servers.cutPower(servers.names)
        servers.start(...servers.names)
      })
    },
  },

  /** A command must work if it reaches a majority. Otherwise it may fail, but it must end, and never give a stale answer. */
  commands: {
    async run(rig) {
      const { network, servers, commands, oracle } = rig
      const demand = <T>(what: string, result: T) => {
        if (!result) oracle.alarm('a command fails although it reaches a majority', what)
        return result
      }
      const everyServer = urlOf(servers.names)
      const backup = demand('backup', await commands.backUp(everyServer))!

      const leader = await rig.gatherLeaders()
      const majority = urlOf(servers.others(leader))
      const restored = urlOf(servers.names, 'restored')
      let isRestored = false
      await rig.fault(`the leader ${leader} loses its peers, and keeps its clients`, async () => {
        const interrupted = commands.backUp(urlOf([leader]))
        await sleep(1000 * Math.random())
        network.cut([leader], servers.others(leader))
        await rig.writes()
        await rig.progress()
        await sleep(STALE_AFTER_ELECTION_MS)

        const onMinority = Promise.all([interrupted, commands.read(urlOf([leader])), commands.backUp(urlOf([leader]))])
        demand('cat', await commands.read(majority))
        demand('backup', await commands.backUp(majority))
        await commands.expect(0, 'verify', majority)
        await commands.expect(0, 'info', majority)
        await commands.rewind(majority, 'remote')
        isRestored = (await commands.run('restore', backup.directory, restored)).status === 0
        await onMinority
      })
      if (!isRestored) await commands.expect(0, 'restore', backup.directory, restored)
      demand('cat of the restored log', await commands.read(restored, backup.owed))

      await rig.fault('both hosts are cut off', async () => {
        network.isolate(HOSTS)
        await commands.expect(3, 'info', everyServer)
        demand('backup', await commands.backUp(everyServer))
      })

      await rig.fault('no server has a peer', async () => {
        for (const server of servers.names) network.cut([server], servers.others(server))
        await sleep(PARTITION_MS)
        await Promise.all([
          commands.expect(1, 'info', everyServer),
          commands.expect(1, 'consumers', 'seek', everyServer, 'remote', 'start'),
          commands.backUp(everyServer),
        ])
      })

      await rig.fault('the command is cut off', async () => {
        const running = commands.backUp(everyServer)
        await sleep(1000 * Math.random())
        network.isolate([OPERATOR])
        await running
      })
    },
  },

  replace: {
    async run(rig) {
      const { servers, hosts } = rig
      const leader = await rig.gatherLeaders()
      await rig.fault(`the leader ${leader} dies and is removed, and n4 joins`, async () => {
        await servers.stop([leader])
        servers.names = [...servers.others(leader), 'n4']
        hosts.servers = servers.names
        await rig.progress()
        await until(
          'the removal',
          async () => (await servers.request('SERVER.REMOVE', { peer: leader }, 'sys')).success,
        )
        await rig.progress()
        servers.start('n4')
      })
      await rig.gatherLeaders('n4')
      const original = servers.names[0]!
      await rig.fault('another of the first servers dies', () => servers.stop([original]))
      servers.start(original)
    },
  },

  /** In the wrong order, the view fails until its bucket is scaled too, but nothing may be lost. */
  scale: {
    async run(rig) {
      const orders = { documented: [LOG, CHECKPOINTS, SNAPSHOTS], wrong: [SNAPSHOTS, CHECKPOINTS, LOG] }
      const scale = async (streams: string[], replicas: number) => {
        for (const stream of streams) {
          await rig.servers.scale(stream, replicas)
          await sleep(2000)
        }
        await rig.servers.waitForReplicas(replicas)
      }
      for (const [name, streams] of Object.entries(orders)) {
        await rig.gatherLeaders()
        await rig.fault(`down to one replica, in the ${name} order`, () => scale(streams, 1))
        await rig.fault(`up to three replicas, in the ${name} order`, () => scale(streams.toReversed(), 3))
      }
    },
  },

  power: {
    hasDisks: true,
    async run(rig) {
      const { servers } = rig
      for (const count of [1, 2, 3, 3]) {
        const leader = await rig.gatherLeaders()
        const victims = [leader, ...servers.others(leader)].slice(0, count)
        await rig.fault(`${victims} lose power`, async () => {
          await sleep(Math.random() * 1500)
          await servers.cutPower(victims)
          servers.start(...victims)
        })
      }
      await harmOnlyWitness(rig, 'the only witness loses power', witness => servers.cutPower([witness]))
    },
  },

  disks: {
    hasDisks: true,
    async run(rig) {
      const { servers } = rig
      for (const server of servers.names) {
        await rig.gatherLeaders(server)
        await rig.fault(`the leader ${server} returns with an empty disk`, async () => {
          await servers.restartWithEmptyDisk(server)
          await sleep(3000) // Until then, its peers may still call it current.
        })
      }
      const leader = await rig.gatherLeaders()
      await rig.fault(`the leader ${leader} returns with an older disk, and leads again`, async () => {
        servers.disk(leader).save()
        await sleep(5000)
        await servers.stop([leader])
        servers.disk(leader).restore()
        servers.start(leader)
        await rig.progress()
        await rig.gatherLeaders(leader)
      })
    },
  },

  'dead-disk': {
    hasDisks: true,
    async run(rig) {
      const leader = await rig.gatherLeaders()
      await rig.fault(`the disk of the leader ${leader} fails while it runs`, async () => {
        rig.servers.disk(leader).fail()
        await rig.allowProgress(70_000)
        await sleep(5000)
        await rig.hosts.restart()
        await rig.allowProgress(70_000)
        await rig.servers.restartWithEmptyDisk(leader)
      })
    },
  },

  'short-files': { hasDisks: true, run: rig => damageFiles(rig, STREAMS) },
  'short-buckets': { hasDisks: true, run: rig => damageFiles(rig, [CHECKPOINTS, SNAPSHOTS]) },

  /** Only h1 has the new revision of the view. It takes over, and freezes while it migrates, as the leader loses power. */
  migration: {
    hasDisks: true,
    async run(rig) {
      const { servers, hosts } = rig
      hosts.revisions.set('h1', 2)
      await hosts.restart(['h1'])
      for (const delayMs of [0, 8, 20, 50, 3000]) {
        const leader = await rig.gatherLeaders()
        const writer = await rig.progress()
        if (writer.revision === 2) break // The old code cannot read what the new one has saved.
        await rig.fault(
          `the new code freezes ${delayMs} ms after its takeover, and ${leader} loses power`,
          async () => {
            hosts.send(writer, 'close')
            const { child } = await until('the new code', () => hosts.writer?.revision === 2 && hosts.writer, {
              intervalMs: 1,
            })
            await sleep(delayMs)
            child.kill('SIGSTOP')
            await servers.cutPower([leader])
            servers.start(leader)
            await rig.allowProgress(25_000)
            child.kill('SIGCONT')
            await sleep(3000)
          },
        )
      }

      hosts.revisions.set('h2', 2)
      await rig.fault('all hosts have the new code, and all servers lose power', async () => {
        await hosts.restart()
        await until('a writer', () => hosts.writer)
        await servers.cutPower(servers.names)
        servers.start(...servers.names)
      })
    },
  },

  'control-unsynced': {
    isControl: true,
    hasDisks: true,
    skipsFsync: true,
    async run(rig) {
      const { servers } = rig
      await rig.gatherLeaders()
      for (const server of servers.names) servers.disk(server).save()
      await rig.fault('all servers lose power, without sync_interval: always', async () => {
        await sleep(4000)
        await servers.cutPower(servers.names)
        servers.start(...servers.names)
      })
    },
  },

  /** More than Raft can survive: a majority has forgotten entries that it had acknowledged. */
  'control-older-disk': {
    isControl: true,
    hasDisks: true,
    async run(rig) {
      await harmOnlyWitness(rig, 'the only witness returns with an older disk', async witness => {
        await rig.servers.stop([witness])
        rig.servers.disk(witness).restore()
      })
    },
  },
}
