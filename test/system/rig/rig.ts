import { Commands } from './commands.js'
import { type Host, type HostSettings, Hosts } from './hosts.js'
import { HOSTS, Network } from './machines.js'
import { Oracle } from './oracle.js'
import { type ServerSettings, Servers, STREAMS } from './servers.js'
import { say, until } from './waiting.js'

/** More than the appends that can be in flight when a fault begins. */
const PROGRESS_ENTRIES = 15

/** Three servers and two hosts, and the steps from which scenarios are made. */
export class Rig {
  readonly network = new Network()
  readonly oracle = new Oracle()
  readonly commands = new Commands(this.oracle)
  readonly hosts: Hosts
  readonly servers: Servers

  constructor(settings: ServerSettings & HostSettings, logDirectory: string) {
    this.hosts = new Hosts(this.oracle, settings)
    this.servers = new Servers(settings, logDirectory)
  }

  async start(): Promise<void> {
    const { servers } = this
    servers.start(...servers.names)
    const probe = { name: 'ready', num_replicas: 3 }
    await until('the cluster', async () => (await servers.request('STREAM.CREATE.ready', probe)).config)
    await servers.request('STREAM.DELETE.ready')
    for (const machine of HOSTS) this.hosts.start(machine)
    await this.progress()
  }

  /** Resolves with the writer, once the log, its view and both consumers have moved on. */
  async progress(timeoutMs?: number): Promise<Host> {
    const { oracle, hosts } = this
    const goal = oracle.acknowledged + PROGRESS_ENTRIES
    const hasGoal = () => Math.min(oracle.acknowledged, oracle.consumed, hosts.writer?.answered ?? 0) >= goal
    return until(`the writer, the view and the consumers to reach ${goal}`, () => hasGoal() && hosts.writer, {
      timeoutMs,
    })
  }

  /** For a time in which the hosts may or may not be able to work. */
  async allowProgress(durationMs: number): Promise<void> {
    await this.progress(durationMs).catch(() => say('  no progress meanwhile'))
  }

  /** For a fault during which the other machines must keep writing. A consumer on a host that is cut off cannot follow. */
  async writes(): Promise<void> {
    const goal = this.oracle.acknowledged + 2 * PROGRESS_ENTRIES
    await until('writes during the fault', () => (this.hosts.writer?.answered ?? 0) >= goal)
  }

  /** Arranges the worst case, in which one server leads the log and both buckets. Resolves with that server. */
  async gatherLeaders(server?: string): Promise<string> {
    await this.servers.waitForReplicas()
    const leader = server ?? (await this.servers.leader())
    await this.servers.moveLeadersTo(leader)
    await this.progress()
    return leader
  }

  async connectHostsTo(server: string): Promise<void> {
    const { hosts } = this
    hosts.servers = [server, ...this.servers.others(server)]
    if (HOSTS.every(machine => hosts.on(machine).server === server)) return
    await hosts.restart()
    await this.progress()
  }

  /** Runs `action`, heals the network, and requires that everything continues without help. */
  async fault(name: string, action: () => unknown): Promise<void> {
    say(`${name} (${this.hosts.describe()})`)
    this.hosts.takeLongestPauseMs()
    await action()
    this.network.heal()
    await this.progress()
    say(`  writes paused for at most ${(this.hosts.takeLongestPauseMs() / 1000).toFixed(1)} s`)
  }

  /** New hosts load the view and replay the log. Then the replicas are compared. */
  async finish(): Promise<void> {
    const { hosts, oracle, servers } = this
    await this.fault('all hosts are replaced', () => hosts.restart())
    const writer = await this.progress()
    hosts.send(writer, 'audit')
    const audit = await until('the audit', () => writer.audit)
    if (!audit.ok || audit.lastIndex < oracle.acknowledged)
      oracle.alarm('the last replay is incomplete', JSON.stringify(audit))
    await until('the consumers', () => oracle.consumed >= audit.lastIndex)
    say(`  the log has the entries ${audit.firstIndex} to ${audit.lastIndex}`)
    await hosts.stop()
    oracle.finish()

    await servers.waitForReplicas()
    const digests: string[] = []
    for (const server of servers.names) digests.push(await servers.digest(server))
    if (new Set(digests).size > 1) oracle.alarm('the replicas differ', digests.join('\n'))
  }

  /** Prints the state of the streams, and makes each server write its stacks to its log. */
  async explainStall(): Promise<void> {
    for (const stream of STREAMS) {
      const { error, state, cluster } = await this.servers.request(`STREAM.INFO.${stream}`)
      say(`  ${stream}: ${JSON.stringify({ error, lastSeq: state?.last_seq, cluster })}`)
    }
    await this.servers.stop(this.servers.names, 'SIGQUIT')
  }
}
