import {
  cpSync,
  existsSync,
  linkSync,
  mkdirSync,
  readdirSync,
  renameSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { shareWal } from '../../../src/extensions/shared/index.js'
import { health, json, openWal } from '../../../src/index.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { CAN_SHARE } from '../../helpers/platform.js'
import { dataOf, eventually, sharedFixture } from '../../helpers/shared/fixture.js'
import { walError } from '../../helpers/waiting.js'

const copy = (from: string, to: string) =>
  cpSync(from, to, { recursive: true, filter: path => !path.endsWith('socket') })

describe.runIf(CAN_SHARE)('the socket of a shared log', () => {
  it('is restored after it was deleted, and fails health() while that is impossible', async () => {
    const { directory, share } = sharedFixture()
    const [owner, client] = [await share(), await share()]
    const socket = join(directory, 'socket')
    rmSync(socket)
    mkdirSync(socket)
    const reasons = [expect.stringContaining('no process can join')]
    await eventually(() => expect([health(owner).reasons, health(client).reasons]).toEqual([reasons, reasons]))
    expect(await client.append(1)).toBe(1)
    rmSync(socket, { recursive: true })
    expect(await (await share()).append(2)).toBe(2)
    await eventually(() => expect([health(owner).ok, health(client).ok, owner.isOwner]).toEqual([true, true, true]))
  })

  it('is neither replaced nor removed by the owner of a directory that was moved away', async () => {
    const { directory, share } = sharedFixture()
    const { logger, lines } = fakeLogger()
    const old = await share({ logger })
    renameSync(directory, `${directory}-old`)
    const owner = await share()
    await eventually(() => expect(lines.map(line => line.message)).toContain('cannot restore the socket'))
    await old.close().catch(() => undefined)
    expect(existsSync(join(directory, 'socket'))).toBe(true)
    await (await share()).append(1)
    expect(await dataOf(owner)).toEqual([1])
  })

  it('is removed by openWal() after a crash, so that the directory can be copied', async () => {
    const { directory, silentOwner } = sharedFixture()
    await (await silentOwner()).crash()
    expect(readdirSync(directory)).toContain('socket')
    await (await openWal(directory, { encoding: json() })).close()
    expect(readdirSync(directory)).not.toContain('socket')
    cpSync(directory, `${directory}-copy`, { recursive: true })
  })

  // macOS has no hard links to sockets.
  const links = process.platform === 'linux' ? { symlinkSync, linkSync } : { symlinkSync }
  it.each(Object.entries(links))("does not lead from a copy to the original's owner (%s)", async (_, link) => {
    const original = sharedFixture()
    const other = sharedFixture()
    const owner = await original.share()
    await owner.append('both')
    copy(original.directory, other.directory)
    link(join(original.directory, 'socket'), join(other.directory, 'socket'))
    const copied = await other.share()
    await copied.append('copy')
    expect([copied.isOwner, await dataOf(copied), await dataOf(owner)]).toEqual([true, ['both', 'copy'], ['both']])
  })

  it('is refused if it leads to another directory and the lock is taken', async () => {
    const [original, other] = [sharedFixture(), sharedFixture()]
    await original.share()
    const holder = await openWal(other.directory, { encoding: json() })
    symlinkSync(join(original.directory, 'socket'), join(other.directory, 'socket'))
    await walError(other.share(), 'WAL_MISMATCH').finally(() => holder.close())
  })

  it('is not used, and not taken over, after the directory was replaced by a copy', async () => {
    const { directory, share, silentOwner } = sharedFixture()
    const owner = await silentOwner()
    const onOwner = vi.fn()
    const client = await share({ onOwner })
    renameSync(directory, `${directory}-old`)
    copy(`${directory}-old`, directory)
    await owner.crash()
    await eventually(() => expect(health(client).reasons).toEqual([expect.stringContaining('was replaced')]))
    await walError(client.append(1), 'WAL_MISMATCH')
    expect(onOwner).not.toHaveBeenCalled()
  })

  it('is not created through a link in place of its staging directory', async () => {
    const { directory } = sharedFixture()
    await (await openWal(directory)).close()
    const outside = `${directory}-outside`
    mkdirSync(outside)
    writeFileSync(join(outside, 'file'), '')
    symlinkSync(outside, join(directory, 'socket.tmp'))
    const wal = await shareWal(directory)
    onTestFinished(() => wal.close())
    expect(readdirSync(outside)).toEqual(['file'])
  })
})
