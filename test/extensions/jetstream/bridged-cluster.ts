import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { connect, createServer, type Socket } from 'node:net'
import { join } from 'node:path'
import { onTestFinished } from 'vitest'
import { eventually, startServer } from '../../helpers/jetstream/logs.js'
import { freePort } from '../../helpers/jetstream/server.js'

const BRIDGE = 3

/**
 * Starts three JetStream servers, and a bridge without JetStream to which the client connects. Every route passes
 * through a proxy, so a server can be cut off from its peers but not from the bridge. That needs no root.
 */
export async function startBridgedCluster() {
  const ports: { route: number; proxy: number }[] = []
  for (let i = 0; i <= BRIDGE; i++) ports.push({ route: await freePort(), proxy: await freePort() })
  const names: string[] = []
  const held: [target: Socket, bytes: Buffer][] = []
  let isolated: number | undefined

  const forward = (near: Socket, to: number, port: number) => {
    const far = connect({ port, host: '127.0.0.1', noDelay: true })
    let from: string | undefined
    for (const [source, target] of [
      [near, far],
      [far, near],
    ] as const) {
      source.on('error', () => {}).on('close', () => target.destroy())
      source.on('data', (bytes: Buffer) => {
        if (source === near) from ??= /"server_name":"([\w-]+)"/.exec(bytes.toString('latin1'))?.[1]
        const ends = [names.indexOf(from!), to]
        // Like TCP, a cut link delivers its bytes when it heals.
        if (ends.includes(isolated!) && !ends.includes(BRIDGE)) held.push([target, bytes])
        else target.write(bytes)
      })
    }
  }

  const nodes: Awaited<ReturnType<typeof startServer>>[] = []
  for (const [i, { route, proxy }] of ports.entries()) {
    const listener = createServer({ noDelay: true }, near => forward(near, i, route))
    await once(listener.listen(proxy, '127.0.0.1'), 'listening')
    onTestFinished(() => void listener.close())
    const routes = ports.slice(0, BRIDGE).flatMap((other, j) => (j === i ? [] : `"nats://127.0.0.1:${other.proxy}"`))
    const config = `cluster { name: c, listen: 127.0.0.1:${route}, advertise: "127.0.0.1:${proxy}", routes: [${routes}] }`
    nodes.push(await startServer({ config, jetstream: i === BRIDGE ? 'enabled: false' : '' }))
    names.push(`server-${nodes[i]!.server.port}`)
  }

  const nc = await nodes[BRIDGE]!.server.connect({ ignoreClusterUpdates: true })
  const api = (call: string, body = {}) =>
    nc.request(`$JS.API.${call}`, JSON.stringify(body)).then(
      response => response.json<{ cluster?: { leader?: string }; error?: unknown }>(),
      () => undefined,
    )
  // Until the metadata leader has heard from every server, it refuses to place three replicas.
  await eventually(async () => {
    const response = await api('STREAM.CREATE.ready', { name: 'ready', num_replicas: 3 })
    return response !== undefined && response.error === undefined
  })
  const isMetaLeader = (i: number) => {
    const lines = readFileSync(join(nodes[i]!.server.directory, 'log'), 'utf8').split('\n')
    return lines.findLast(line => line.includes('metadata leader'))?.includes('Self is new')
  }

  return {
    nc,
    /** Moves the streams' leaders to the metadata leader, which keeps answering for longest, and cuts it off. */
    async isolateLeaderOf(streams: string[]): Promise<void> {
      const leader = (await eventually(() => [0, 1, 2].findIndex(isMetaLeader) + 1)) - 1
      const move = (stream: string) =>
        eventually(async () => {
          const current = (await api(`STREAM.INFO.${stream}`))?.cluster?.leader
          if (current === names[leader]) return true
          if (current) await api(`STREAM.LEADER.STEPDOWN.${stream}`, { placement: { preferred: names[leader] } })
          return false
        })
      await Promise.all(streams.map(move))
      isolated = leader
    },
    heal(): void {
      isolated = undefined
      for (const [target, bytes] of held.splice(0)) target.write(bytes)
    },
  }
}
