// Follows the JetStream guide's steps to move a view of scanLog(), and to start it on an empty host.
import { cpSync } from 'node:fs'
import { join } from 'node:path'
import { jetstreamManager } from '@nats-io/jetstream'
import { firstValueFrom } from 'rxjs'
import { expect, it } from 'vitest'
import type { WalBase } from '../../src/core/types/log.js'
import { followJetStreamWal, openJetStreamWal } from '../../src/extensions/jetstream/index.js'
import { json, openWal } from '../../src/index.js'
import { scanLog } from '../../src/rxjs.js'
import { eventually, startNodes } from '../extensions/jetstream/helpers.js'
import { runNode } from '../helpers/process.js'
import { fromRoot } from '../helpers/project.js'
import { replaceOnce } from '../helpers/replace.js'
import { walError } from '../helpers/waiting.js'
import { sample, writeProgram } from './programs.js'

const encoding = json<number>()
const SUM = { initial: () => 0, evolve: (sum: number, cents: number) => sum + cents, revision: 1 }
const totalOf = (log: WalBase<number>, options = {}) => firstValueFrom(scanLog(log, 'totals', { ...SUM, ...options }))

/** The total is 11. The log has deleted the first sale, and the snapshot lacks the second, whose key is deleted. */
async function createOriginal(directory: string): Promise<void> {
  await using wal = await openWal(directory, { encoding })
  await wal.append(1)
  await totalOf(wal)
  await wal.truncateBefore(2)
  await wal.append(10, { key: 'ann' })
  await wal.deleteKey('ann', 0)
}

it('moves the view of a trimmed log to three servers, and starts it on empty hosts', async () => {
  const servers = await startNodes(3)
  const connections = servers.map(({ nc }) => nc)
  const manager = await jetstreamManager(connections[0]!, { checkAPI: false, timeout: 1000 })
  await eventually(() => manager.streams.add({ name: 'ready', num_replicas: 3 }).catch(() => false))

  const address = `127.0.0.1:${servers[0]!.server.port}`
  const cwd = writeProgram(replaceOnce(sample('guides/jetstream.md', 'views/totals'), '127.0.0.1:4222', address))
  const run = (...args: string[]) => runNode(args, { cwd, timeoutMs: 60_000 })
  const move = ['--experimental-strip-types', fromRoot('examples/three-hosts/move.ts'), address, 'sales', 'sales']
  const skip = ['--skip', 'walrus.view.totals']
  const refusal = (text: string) => ({ ended: 1, output: expect.stringContaining(text) })
  const copy = (from: string, to: string) => cpSync(join(cwd, from), join(cwd, to), { recursive: true })
  async function totalOnHost(host: number, revision = 1): Promise<number> {
    await using follower = await followJetStreamWal(connections[host]!, 'sales', { encoding })
    await follower.waitForCommit(writer.lastIndex)
    return await totalOf(follower, { directory: join(cwd, `host-${host}`), revision })
  }
  await createOriginal(join(cwd, 'sales'))

  expect(await run(...move, ...skip)).toEqual(refusal('has not processed'))
  const original = await openWal(join(cwd, 'sales'), { encoding })
  await totalOf(original)
  await original.append(100) // A stop does not save, so a snapshot is usually behind its log.
  await original.close()

  expect(await run(...move)).toEqual(refusal('Pass --skip walrus.view.totals'))
  expect(await run(...move, ...skip)).toEqual({ ended: 0, output: expect.any(String) })
  expect(await run('main.mjs')).toEqual({ ended: 0, output: expect.any(String) })
  expect((await manager.streams.info('WAL_sales')).config.num_replicas).toBe(3)

  copy('views', 'host-0')
  await using writer = await openJetStreamWal(connections[0]!, 'sales', { encoding })
  await writer.append(1000)
  expect(await totalOf(writer, { directory: join(cwd, 'host-0') })).toBe(1111)

  await writer.append(10_000)
  await walError(totalOnHost(1), 'WAL_INDEX_OUT_OF_RANGE')
  copy('host-0/totals', 'host-1/totals')
  await walError(totalOnHost(1, 2), 'WAL_TRUNCATED')
  expect(await totalOnHost(1)).toBe(11_111)
  copy('views', 'host-2')
  expect(await totalOnHost(2)).toBe(11_111)
})
