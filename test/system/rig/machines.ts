// The network and the disks. Use them only in the private namespaces that main.ts creates, which also clean them up.
import { execFileSync } from '../../helpers/sync-process.js'

export const HOSTS = ['h1', 'h2']
/** n4 is a spare. */
const MACHINES = ['n1', 'n2', 'n3', 'n4', ...HOSTS]
/** On a tmpfs that only this mount namespace has. */
export const ROOT = '/run/netns/.rig'

function shell(...commands: string[]): void {
  execFileSync('sh', ['-ec', commands.join('\n')], { stdio: ['ignore', 'ignore', 'inherit'] })
}

export function addressOf(machine: string): string {
  return `10.9.0.${MACHINES.indexOf(machine) + 1}`
}

/** Gives each machine a network namespace on one bridge. The rig itself always reaches all of them. */
export class Network {
  /** The nftables rules for the packets that each machine receives. */
  readonly #rules = new Map<string, string[]>()

  constructor() {
    shell('mkdir -p /run/netns', 'mount -t tmpfs none /run/netns', `mkdir ${ROOT}`)
    shell('ip link add hub type bridge', 'ip address add 10.9.0.250/24 dev hub', 'ip link set hub up')
    for (const machine of MACHINES) {
      shell(
        `ip netns add ${machine}`,
        `ip link add ${machine} type veth peer name eth0 netns ${machine}`,
        `ip link set ${machine} master hub up`,
        `ip -n ${machine} address add ${addressOf(machine)}/24 dev eth0`,
        `ip -n ${machine} link set eth0 up`,
        `ip -n ${machine} link set lo up`,
      )
    }
  }

  /** Drops the data from `sources` to `targets`. TCP's acknowledgments pass, so the other direction keeps working. */
  dropOneWay(sources: string[], targets: string[]): void {
    this.#drop(sources, targets, ['tcp flags & psh == psh', 'ip length > 100'])
  }

  /** Silently drops every packet between the two groups. */
  cut(some: string[], others: string[]): void {
    this.#drop(some, others, [''])
    this.#drop(others, some, [''])
  }

  /** Lets these machines reach only each other. */
  isolate(machines: string[]): void {
    const others = MACHINES.filter(machine => !machines.includes(machine))
    this.cut(machines, others)
  }

  heal(): void {
    for (const machine of this.#rules.keys()) this.#apply(machine, [])
    this.#rules.clear()
  }

  #drop(sources: string[], targets: string[], conditions: string[]): void {
    const added = conditions.map(condition => `ip saddr { ${sources.map(addressOf)} } ${condition} drop`)
    for (const target of targets) this.#apply(target, [...(this.#rules.get(target) ?? []), ...added])
  }

  #apply(machine: string, rules: string[]): void {
    this.#rules.set(machine, rules)
    const chain = ['chain input {', 'type filter hook input priority 0;', ...rules, '}']
    const input = ['flush ruleset', 'table ip rig {', ...chain, '}', ''].join('\n')
    execFileSync('ip', ['netns', 'exec', machine, 'nft', '-f', '-'], { input })
  }
}

/** A server's ext4 on a loop device. Without format(), its path is a folder on the tmpfs, which needs no device. */
export class Disk {
  readonly path: string
  readonly #image: string

  constructor(server: string) {
    this.path = `${ROOT}/${server}`
    this.#image = `${this.path}.img`
    shell(`mkdir ${this.path}`)
  }

  format(): void {
    shell(
      `umount -q ${this.path} || true`,
      `rm -f ${this.#image}`,
      `truncate -s 256M ${this.#image}`,
      `mkfs.ext4 -q -E lazy_itable_init=0,lazy_journal_init=0 ${this.#image}`,
    )
    this.#mount()
  }

  /** Like a snapshot of a virtual machine's volume. It flushes the page cache first. */
  save(): void {
    const copy = `cp --sparse=always ${this.#image} ${this.#image}.saved`
    shell(`fsfreeze -f ${this.path}`, copy, `fsfreeze -u ${this.path}`)
  }

  restore(): void {
    shell(`umount ${this.path}`, `mv ${this.#image}.saved ${this.#image}`)
    this.#mount()
  }

  /** Discards whatever is not on the device yet, and fails every later call until remount(). */
  fail(): void {
    shell(`xfs_io -x -c shutdown ${this.path}`)
  }

  remount(): void {
    shell(`umount ${this.path}`)
    this.#mount()
  }

  /** The long commit interval keeps the journal from saving what no fsync has asked for. */
  #mount(): void {
    shell(`mount -o loop,commit=600 ${this.#image} ${this.path}`)
  }
}
