import * as fs from 'node:fs'
import { expect, it } from 'vitest'
import { DiskSwitch } from '../../../src/extensions/testing/disk-switch.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { health } from '../../../src/index.js'
import { eventually, lines, rotations, setUp } from './rig.js'

async function setUpWithDisk() {
  const fileSystem = new SimulatedFileSystem()
  const rig = await setUp({ fileSystem })
  const disk = new DiskSwitch(fileSystem)
  async function pause() {
    disk.set('full')
    rig.wal.append('waiting').catch(() => undefined)
    await eventually(() => expect(rig.wal.status).toBe('paused'))
  }
  const lagBytes = () => Number(/At least (\d+) bytes/.exec(health(rig.wal).reasons.join())?.[1])
  return { ...rig, disk, pause, lagBytes }
}

it.each(['it forgets missing files', 'it deletes a superseded position', 'its last lines are queued'])(
  'reports a file that vanishes while %s',
  async wait => {
    const { wal, disk, path, run, follow, pause, lagBytes, warnings } = await setUpWithDisk()
    const addProducer = (id: string) => wal.appendBatch([], { producer: { id, sequence: 1 } })
    fs.writeFileSync(path('old'), lines('old', 1))
    await run()
    fs.rmSync(path('old'))
    if (wait.includes('missing')) await Promise.all(Array.from({ length: 959 }, (_, i) => addProducer(`other-${i}`)))
    if (wait.includes('superseded')) {
      await addProducer('walrus-files:all:1:superseded')
      await pause()
    }
    disk.set('full')
    fs.writeFileSync(path('new'), lines('new', 1))
    follow({ once: true })
    await eventually(() => expect(wal.status).toBe('paused'))

    fs.writeFileSync(path('late'), lines('late', 100))
    await eventually(() => expect(lagBytes()).toBeGreaterThan(1000))
    fs.rmSync(path('late'))
    await eventually(() => expect(warnings()).toContain('a file vanished before it was read to its end'))
  },
)

it('reads a file that was compressed while it waited before its successor', async () => {
  const { wal, disk, path, follow, pause, lagBytes, stored } = await setUpWithDisk()
  for (const [day, name] of ['a.log.2', 'a.log.1', 'a.log'].entries()) {
    fs.writeFileSync(path(name), lines(`${day}`, 100))
    fs.utimesSync(path(name), day, day)
  }
  await pause()
  let isReading = false
  function parse(data: string) {
    isReading = true
    return { data }
  }
  follow({ parse })
  await eventually(() => expect(isReading).toBe(true))
  const before = lagBytes()
  rotations.compress(path('a.log.1'), path('a.log.1'))
  fs.utimesSync(path('a.log.1.gz'), 1, 1)
  await eventually(() => expect(lagBytes()).toBeLessThan(before))

  disk.set('ok')
  await wal.resume().catch(() => undefined)
  await wal.waitForCommit(301)
  expect([...new Set((await stored()).slice(1).map(line => String(line)[0]))]).toEqual(['0', '1', '2'])
})
