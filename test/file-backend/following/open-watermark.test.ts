import { describe, expect, it } from 'vitest'
import type { FileSystem } from '../../../src/common/backend/file-system.js'
import { internalsOf } from '../../../src/common/internals.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import type { FileLog } from '../../../src/file-backend/file-log.js'
import { follow } from '../../../src/file-backend/follow.js'
import { text, type Wal } from '../../../src/index.js'
import { ManualClock } from '../../helpers/manual-clock.js'
import { closeAfterEach, directory, openLog } from '../../helpers/open-log.js'
import { turns } from '../../helpers/waiting.js'

const track = closeAfterEach()
const [WATERMARK, MANIFEST] = [`${directory}/watermark`, `${directory}/manifest`]

async function publish(wal: Wal<string>, data = 'entry'): Promise<void> {
  await wal.append(data)
  await (internalsOf(wal)!.log as FileLog<string, string>).flushWatermark()
}

describe.each([true, false])('the follower of a busy writer, with reads on the main thread: %s', isInline => {
  /** The log has three entries. The follower's clock stands still, and it gets only the events that notify() sends. */
  async function followBusyWriter() {
    const fs = new SimulatedFileSystem()
    const wal = track(await openLog(fs))
    const listeners = new Map<string, (replaced: boolean) => void>()
    const watch: FileSystem['watch'] = (path, onChange) => {
      listeners.set(path, onChange)
      return () => listeners.delete(path)
    }
    const fileSystem = Object.assign(fs, { watch, isLocal: async () => true })
    const clock = new ManualClock()
    const options = { fileSystem, encoding: text(), inlineIo: true }
    const { wal: follower, log } = await follow(directory, options, clock)
    track(follower)
    if (!isInline) log.changeIo!.allows = () => false

    async function notify(path = WATERMARK): Promise<void> {
      listeners.get(path)!(false)
      await turns(50)
    }

    await publish(wal)
    await notify()
    const idleFiles = fs.openFiles
    for (let i = 0; i < 2; i++) await publish(wal).then(() => notify())
    expect([follower.lastIndex, fs.openFiles]).toEqual([3, idleFiles + 2])
    return { fs, wal, follower, log, clock, notify, idleFiles }
  }

  it('sees a head truncation together with the commit that follows it', async () => {
    const { wal, follower, notify } = await followBusyWriter()
    await wal.truncateBefore(3)
    await publish(wal)
    await notify()
    expect([follower.firstIndex, follower.lastIndex]).toEqual([3, 4])
  })

  it('sees a tail truncation although the log has grown past its former end', async () => {
    const { wal, follower, notify } = await followBusyWriter()
    const truncations: number[] = []
    follower.on('truncate', ({ lastIndex }) => truncations.push(lastIndex))
    await wal.truncateAfter(2)
    await publish(wal, 'third')
    await publish(wal, 'fourth')
    await notify()
    expect([truncations, follower.lastIndex, (await follower.get(3)).data]).toEqual([[2], 4, 'third'])
  })

  it('sees an erasure together with the commit that follows it', async () => {
    const { wal, follower, log, notify } = await followBusyWriter()
    await wal.append('secret', { key: 'user' })
    await wal.deleteKey('user', 'deleted')
    await wal.rotate()
    for (let i = 0; i < 3; i++) await publish(wal).then(() => notify())
    await wal.compact()
    await publish(wal)
    await notify()
    expect(follower.lastIndex).toBe(wal.lastIndex)
    expect(log.erasures).toBeGreaterThan(0)
  })

  it.each([[[MANIFEST]], [[WATERMARK]], [[MANIFEST, WATERMARK]]])(
    'follows the next writer after a crash, if %j has been replaced',
    async paths => {
      const { fs, wal, follower, notify } = await followBusyWriter()
      // The open files stay as a crash would leave them.
      const copies = paths.map(path => ({ path, bytes: fs.contents(path) }))
      for (const { path } of copies) await fs.link(path, `${path}.old`)
      await wal.close()
      for (const { path, bytes } of copies) {
        const closed = fs.contents(path)
        await fs.unlink(path)
        fs.place(path, closed)
        const old = await fs.open(`${path}.old`, 'write')
        await old.write(bytes, 0, bytes.length, 0)
        await old.close()
        await fs.unlink(`${path}.old`)
      }

      const next = track(await openLog(fs))
      await next.truncateBefore(2)
      await publish(next)
      await notify()
      expect([follower.firstIndex, follower.lastIndex]).toEqual([2, 4])
    },
  )

  it('takes no further commit from a moved directory after refresh()', async () => {
    const { fs, wal, follower, log } = await followBusyWriter()
    await publish(wal)
    await fs.rename(directory, '/moved')
    await log.refresh()
    expect(follower.lastIndex).toBe(3)
    await fs.rename('/moved', directory)
  })

  it('notices a moved directory within 100 ms although commits keep coming', async () => {
    const { fs, wal, follower, clock, notify } = await followBusyWriter()
    const seen: number[] = []
    for (let i = 0; i < 3; i++) {
      clock.advance(40)
      await publish(wal)
      await fs.rename(directory, '/moved')
      await notify()
      await fs.rename('/moved', directory)
      seen.push(follower.lastIndex)
    }
    expect(seen.at(-1)).toBeLessThan(wal.lastIndex)
  })

  it('reads by path if an open file fails', async () => {
    const { fs, wal, follower, notify, idleFiles } = await followBusyWriter()
    await publish(wal)
    const fault = fs.failNth(1)
    await notify()
    expect([fault.fired, follower.lastIndex, fs.openFiles]).toEqual([1, 4, idleFiles])
  })

  it('closes both files at the first poll without a commit', async () => {
    const { fs, clock, idleFiles } = await followBusyWriter()
    clock.advance(100)
    await turns(50)
    expect(fs.openFiles).toBe(idleFiles)
  })

  it('closes both files in close(), also during a read', async () => {
    const { fs, wal, follower, log, notify } = await followBusyWriter()
    await publish(wal)
    await Promise.all([log.refresh(), notify(), follower.close()])
    await wal.close()
    expect(fs.openFiles).toBe(0)
  })
})
