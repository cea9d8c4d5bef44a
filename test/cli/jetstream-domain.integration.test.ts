// The commands on a leaf node, for a log in the domain of its hub. The leaf has a log of the same name.
import { readdirSync } from 'node:fs'
import { firstValueFrom } from 'rxjs'
import { expect, it } from 'vitest'
import { scanLog } from '../../src/rxjs.js'
import { useWorkingDirectory, walrus } from '../helpers/cli/in-process.js'
import { eventually, openFollower, openWriter, startServer, storedData } from '../helpers/jetstream/logs.js'
import { freePort } from '../helpers/jetstream/server.js'

const VIEW = { initial: () => 0, evolve: (count: number) => count + 1 }
/** Its base64 form still fits in the `max_payload` of the link. */
const LARGE = 'x'.repeat(700_000)

useWorkingDirectory()

async function startLinked() {
  const link = `127.0.0.1:${await freePort()}`
  const start = (domain: string, leafnodes: string) =>
    startServer({ jetstream: `domain: ${domain}`, config: `leafnodes { ${leafnodes} }`, maxPayload: '1MB' })
  const hub = await start('hub', `listen: ${link}`)
  const leaf = await start('leaf', `remotes: [{ url: "nats://${link}" }]`)
  hub.nc.subscribe('ping', { callback: (_, message) => void message.respond() })
  await eventually(() => leaf.nc.request('ping').catch(() => false))

  const onLeaf = await openWriter(leaf.nc, 'orders')
  await onLeaf.append('of the leaf')
  await onLeaf.consumer('mailer').checkpoint(1)
  const wal = await openWriter(hub.nc, 'orders')
  await wal.appendBatch(['first', 'second'])
  await wal.append(LARGE)
  await wal.consumer('mailer').checkpoint(2)
  await firstValueFrom(scanLog(wal, 'count', VIEW))
  return { hub, leaf, wal, base: `nats://127.0.0.1:${leaf.server.port}` }
}

async function succeed(command: string): Promise<string> {
  const { status, out, err } = await walrus(command)
  expect(status, `${command}: ${err}${out.slice(0, 2000)}`).toBe(0)
  return out
}

it.for(['domain=hub', 'apiPrefix=$JS.hub.API'])("reads, backs up and restores the hub's log with %s", async query => {
  const { hub, leaf, wal, base } = await startLinked()
  const url = `${base}/orders?${query}`

  expect(await succeed(`info ${url}`)).toMatch(/^entries .* to 3\)$/m)
  expect(await succeed(`info ${base}/orders`)).not.toMatch(/^entries .* to 3\)$/m)
  expect(await succeed(`cat ${url}`)).toContain('second')
  await succeed(`verify ${url}`)
  await succeed(`backup ${url} monday`)
  await succeed(`restore monday ${base}/restored?${query}`)

  expect(await storedData(hub.nc, 'restored')).toEqual(['first', 'second', LARGE])
  const restored = await openWriter(hub.nc, 'restored')
  expect(restored.consumer('mailer').checkpointIndex).toBe(2)
  expect(await firstValueFrom(scanLog(restored, 'count', { ...VIEW, evolve: () => Number.NaN }))).toBe(3)
  await expect(openFollower(leaf.nc, 'restored')).rejects.toMatchObject({ code: 'WAL_NOT_FOUND' })
  expect(await wal.append('not fenced')).toBe(4)
})

it("changes a consumer of the hub's log, and not that of the leaf's", async () => {
  const { hub, leaf, base } = await startLinked()
  const checkpointOn = async ({ nc }: typeof hub) =>
    (await openFollower(nc, 'orders')).consumers().find(({ name }) => name === 'mailer')?.checkpointIndex

  await succeed(`consumers seek ${base}/orders?domain=hub mailer 4`)
  expect([await checkpointOn(hub), await checkpointOn(leaf)]).toEqual([3, 1])
  await succeed(`consumers delete ${base}/orders?domain=hub mailer`)
  expect([await checkpointOn(hub), await checkpointOn(leaf)]).toEqual([undefined, 1])
})

it("fails without the hub, and does not back up the leaf's log instead", async () => {
  const { hub, base } = await startLinked()
  await hub.server.kill()

  const { status, err } = await walrus(`backup ${base}/orders?domain=hub monday`)
  expect(status).toBe(1)
  expect(err).not.toContain('was deleted')
  expect(readdirSync('.')).toEqual([])
})
