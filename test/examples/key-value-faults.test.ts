// Power cuts, full disks and damaged snapshots. The real kills are in key-value-store.integration.test.ts.
import { describe, expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { turns, until, walError } from '../helpers/waiting.js'
import { blockSnapshots, Changes, MIB, open, PER_MIB } from './key-value-harness.js'

const filesOn = (disk: SimulatedFileSystem, folder: string, ending: string) =>
  disk
    .listSync(`/kv/${folder}`)
    .filter(name => name.endsWith(ending))
    .sort()
    .map(name => `/kv/${folder}/${name}`)

describe('the key-value store', () => {
  it('has every acknowledged change after a power cut at any step of a snapshot', async () => {
    const [disk, changes] = [new SimulatedFileSystem(), new Changes(200)]
    const { store } = await open(disk)
    await changes.write(store, 3)
    const cuts: [SimulatedFileSystem, Changes][] = []
    disk.onOperation = ({ kind, path, number }) => {
      if (kind === 'unlink' || /snapshots|manifest/.test(path))
        cuts.push([disk.crashImage({ seed: number % 3 && number }), changes.fork()])
    }
    await changes.write(store, 2)
    await store.close()

    expect(cuts.length).toBeGreaterThan(20)
    for (const [image, expected] of cuts) await expected.checkReopened(image)
  })

  it('reports failed snapshots without retrying at once, loses nothing, and frees its disk afterward', async () => {
    const [disk, snapshots, changes] = [new SimulatedFileSystem(), new SimulatedFileSystem(), new Changes()]
    const { store, errors } = await open(disk, { snapshots })
    await changes.write(store, 4)
    snapshots.capacityBytes = 0
    await changes.write(store, 10)
    expect(new Set(errors.map(({ code }) => code))).toEqual(new Set(['WAL_NO_SPACE']))
    expect(errors.length).toBeLessThanOrEqual(12)
    await changes.checkReopened(disk.killImage({ seed: 1 }), { snapshots: snapshots.killImage({ seed: 1 }) })

    snapshots.capacityBytes = Infinity
    await changes.write(store, 6)
    await store.close()
    expect(disk.usedBytes).toBeLessThan(7 * MIB)
    await changes.checkReopened(disk, { snapshots })
  })

  it('keeps writing on a disk with room for three snapshots and 3.5 MiB', async () => {
    const [disk, changes] = [new SimulatedFileSystem(), new Changes(1200)]
    disk.capacityBytes = 17.5 * MIB
    const { store } = await open(disk)
    let pauses = 0
    store.wal.on('pause', () => pauses++)
    await changes.write(store, 45)
    changes.check(store)
    await store.close()
    await changes.checkReopened(disk)
    expect(pauses).toBeGreaterThan(0)
  })

  it('closes and opens on a disk where something else takes every free byte', async () => {
    const [disk, changes] = [new SimulatedFileSystem(), new Changes()]
    const takeFreeSpace = () => void (disk.capacityBytes = disk.usedBytes)
    const { store } = await open(disk)
    await changes.write(store, 5)
    disk.onOperation = takeFreeSpace
    let isPaused = false
    store.wal.once('pause', () => (isPaused = true))
    const writing = changes.write(store, 40, () => isPaused)
    await until(() => isPaused)
    await store.close().catch(error => expect(error.code).toBe('WAL_NO_SPACE'))
    await writing

    disk.onOperation = undefined
    takeFreeSpace()
    const again = await open(disk)
    changes.check(again.store)
    disk.capacityBytes = Infinity
    await changes.write(again.store, 2)
    await again.store.close()
    await changes.checkReopened(disk)
  })

  it.each(['catches up', 'is deleted'])('resumes once the consumer that has filled the disk %s', async how => {
    const [disk, changes] = [new SimulatedFileSystem({ capacityBytes: 5 * MIB }), new Changes(20)]
    const { store } = await open(disk)
    const { wal } = store
    const mirror = wal.consumer('mirror')
    await mirror.checkpoint()
    let pauses = 0
    wal.on('pause', () => pauses++)
    const writing = changes.write(store, 7)
    await until(() => wal.status === 'paused')
    await turns(2000)
    expect(pauses).toBeLessThan(500) // A retry must not cause the next one at once.

    if (how === 'catches up') await mirror.seek('end')
    else await mirror.close().then(() => wal.deleteConsumer('mirror'))
    await until(() => wal.status === 'open')
    await mirror.close().then(() => wal.deleteConsumer('mirror'))
    await writing
    await store.close()
    await changes.checkReopened(disk)
  })

  it('falls back to the older snapshot, and does not open without any', async () => {
    const flip = (image: SimulatedFileSystem, path: string) =>
      image.place(path, image.contents(path).fill(0xa5, 5000, 5001))
    const damages: (typeof flip)[] = [
      flip,
      (image, path) => image.place(path, image.contents(path).subarray(0, 9000)),
      (image, path) => image.remove(path),
    ]
    const [disk, changes] = [new SimulatedFileSystem(), new Changes()]
    const { store } = await open(disk)
    await changes.write(store, 4)
    for (let round = 0; round < 6; round++) {
      await changes.write(store, 0.7)
      if (round === 5) await store.close()
      // Between its prune and its save, the store has only one snapshot.
      await until(() => filesOn(disk, 'log/snapshots/state', '.snapshot').length === 2)
      const [image, later] = [disk.killImage({ seed: 1 }), changes.fork()]
      damages[round % 3]!(image, filesOn(image, 'log/snapshots/state', '.snapshot').at(-1)!)
      const again = await open(image)
      later.check(again.store)
      await later.write(again.store, round % 2 ? 3 : 0.1)
      await again.store.close()
      await later.checkReopened(image)
    }

    for (const path of filesOn(disk, 'log/snapshots/state', '.snapshot')) flip(disk, path)
    await walError(open(disk), 'WAL_TRUNCATED')
    expect(disk.openFiles).toBe(0)
  })

  it('closes twice at any step of a snapshot, with more than a segment of changes in flight', async () => {
    let disk = new SimulatedFileSystem()
    const changes = new Changes()
    for (let step = 1; step <= 12; step++) {
      const { store, errors } = await open(disk)
      changes.check(store)
      const block = blockSnapshots(disk, 2 * step - 1)
      await changes.write(store, 40, () => block.isReached)
      expect(block.isReached).toBe(true)
      const closing = [store.close(), store.close()]
      const pending = changes.submit(store, 1.2 * PER_MIB)
      await turns(step % 2 ? 0 : 50)
      block.release()
      await Promise.all([pending, closing[step % 2]])

      const { operations } = disk
      await Promise.all([...closing, turns(50)])
      expect([disk.operations, disk.openFiles, errors]).toEqual([operations, 0, []])
      disk = disk.crash({ seed: 0 })
    }

    const { store } = await open(disk)
    await Promise.all([changes.submit(store, 1.2 * PER_MIB), store.close()])
    await changes.checkReopened(disk)
  })

  it('frees its disk although no run fills a segment or calls close()', async () => {
    let disk = new SimulatedFileSystem()
    const changes = new Changes()
    for (let run = 0; run < 40; run++) {
      await changes.submit((await open(disk)).store, PER_MIB / 2)
      disk = disk.kill()
      expect(disk.usedBytes).toBeLessThan(12 * MIB)
    }
    await changes.checkReopened(disk)
  })

  it('does not collect segments if each run stores one change and does not call close()', async () => {
    let disk = new SimulatedFileSystem()
    const changes = new Changes(800)
    const first = await open(disk)
    await changes.write(first.store, 5)
    await first.store.close()
    for (let run = 0; run < 60; run++) {
      await changes.submit((await open(disk)).store, 1)
      disk = disk.kill()
      expect(filesOn(disk, 'log', '.wal').length).toBeLessThanOrEqual(30)
    }
    await changes.checkReopened(disk)
  })

  it('refuses a log and snapshots from different moments, unless they give the state that the log had', async () => {
    const [disk, snapshots, changes] = [new SimulatedFileSystem(), new SimulatedFileSystem(), new Changes(20)]
    const { store } = await open(disk, { snapshots })
    const moments = []
    for (let n = 0; n < 6; n++) {
      await changes.write(store, 0.7)
      const images = { log: disk.killImage({ seed: 1 }), snapshots: snapshots.killImage({ seed: 1 }) }
      moments.push({ ...images, expected: changes.fork() })
    }
    await store.close()

    const outcomes = new Set<string>()
    for (const { log, expected } of moments) {
      for (const other of [...moments, { snapshots: new SimulatedFileSystem() }]) {
        const options = { snapshots: other.snapshots.killImage({ seed: 1 }) }
        const checked = expected.checkReopened(log.killImage({ seed: 1 }), options)
        outcomes.add(await checked.then(() => 'exact').catch(error => error.code))
      }
    }
    expect(outcomes).toEqual(new Set(['exact', 'WAL_TRUNCATED']))
  })
})
