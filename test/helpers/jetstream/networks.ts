import { requireRoot } from '../machine.js'
import { execFileSync } from '../sync-process.js'

/** Routes between servers and client connections use separate networks, so that each can be partitioned alone. */
export type Network = 'servers' | 'clients'

const networks: readonly Network[] = ['servers', 'clients']

/** One network namespace per server, connected by bridges in another namespace. Requires root and iproute2. */
export class Networks {
  readonly #names: readonly string[]
  readonly #prefix: string
  readonly #subnets: Record<Network, string>

  /** `id` is from freePort(), so that no other cluster on this machine gets the same names or the same route. */
  constructor(names: readonly string[], id: number) {
    requireRoot('ip')
    this.#names = names
    this.#prefix = `wal${id}`
    // Only the network of the clients is visible outside the namespaces.
    this.#subnets = { servers: '10.0.1', clients: `10.${128 + (id >> 8)}.${id & 255}` }
    try {
      this.#create()
    } catch (error) {
      this.remove()
      throw error
    }
  }

  #create(): void {
    const hub = this.#namespace('hub')
    ip('netns', 'add', hub)
    for (const bridge of networks) {
      ip('-n', hub, 'link', 'add', bridge, 'type', 'bridge')
      ip('-n', hub, 'link', 'set', bridge, 'up')
    }
    for (const name of this.#names) this.#join(name, hub)
    const hostLink = `${this.#prefix}h`
    ip('link', 'add', hostLink, 'type', 'veth', 'peer', 'name', 'test', 'netns', hub)
    ip('-n', hub, 'link', 'set', 'test', 'master', 'clients', 'up')
    ip('address', 'add', `${this.#subnets.clients}.250/24`, 'dev', hostLink)
    ip('link', 'set', hostLink, 'up')
  }

  #join(name: string, hub: string): void {
    const namespace = this.#namespace(name)
    ip('netns', 'add', namespace)
    ip('-n', namespace, 'link', 'set', 'lo', 'up')
    for (const network of networks) {
      ip(
        '-n',
        hub,
        'link',
        'add',
        bridgePort(name, network),
        'type',
        'veth',
        'peer',
        'name',
        network,
        'netns',
        namespace,
      )
      ip('-n', hub, 'link', 'set', bridgePort(name, network), 'master', network, 'up')
      ip('-n', namespace, 'address', 'add', `${this.address(name, network)}/24`, 'dev', network)
      ip('-n', namespace, 'link', 'set', network, 'up')
    }
  }

  address(name: string, network: Network): string {
    return `${this.#subnets[network]}.${this.#names.indexOf(name) + 1}`
  }

  /** Runs a command in the server's namespace. */
  commandPrefix(name: string): string[] {
    return ['ip', 'netns', 'exec', this.#namespace(name)]
  }

  /** While a link is down, its packets are dropped silently. */
  set(name: string, network: Network, state: 'up' | 'down'): void {
    ip('-n', this.#namespace('hub'), 'link', 'set', bridgePort(name, network), state)
  }

  remove(): void {
    for (const name of [...this.#names, 'hub']) {
      try {
        ip('netns', 'delete', this.#namespace(name))
      } catch {
        // Setup failed before this namespace was created.
      }
    }
  }

  #namespace(name: string): string {
    return `${this.#prefix}-${name}`
  }
}

function bridgePort(name: string, network: Network): string {
  return `${name}-${network}`
}

function ip(...args: string[]): void {
  execFileSync('ip', args, { stdio: ['ignore', 'ignore', 'pipe'] })
}
