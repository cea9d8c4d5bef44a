// Ends a call at every possible moment, and checks that the next one completes the log exactly.
import * as fs from 'node:fs'
import { gzipSync } from 'node:zlib'
import { describe, expect, it } from 'vitest'
import { followFiles } from '../../../src/extensions/files/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { IS_SOAK } from '../../helpers/tier.js'
import { turns } from '../../helpers/waiting.js'
import { ALL, lines, setUp, storedIn } from './rig.js'

/** A log that has stored two files, of which one has since been rotated and compressed, and the other has grown. */
async function setUpChanged() {
  const rig = await setUp()
  const { path, open, run } = rig
  const fileSystem = new SimulatedFileSystem()
  const wal = await open('simulated', { fileSystem })
  fs.writeFileSync(path('a.log'), lines('a', 100))
  fs.writeFileSync(path('b.log'), lines('b', 2))
  fs.writeFileSync(path('c.log'), lines('c', 2))
  await run({}, wal)
  await wal.close()

  fs.writeFileSync(path('a.log.1.gz'), gzipSync(lines('a', 150)))
  fs.writeFileSync(path('a.log'), lines('new', 3))
  fs.writeFileSync(path('b.log'), lines('b', 4))
  fs.renameSync(path('c.log'), path('c.log.1'))
  const expected = (lines('a', 150) + lines('new', 3) + lines('b', 4) + lines('c', 2)).trimEnd().split('\n').sort()

  async function expectExact(log: typeof wal): Promise<void> {
    expect((await run({}, log)).unread).toEqual([])
    expect((await storedIn(log)).sort()).toEqual(expected)
    expect(await log.producers()).toHaveLength(4)
    await log.close()
  }
  return { ...rig, copyDisk: () => fileSystem.crashImage({ seed: 1 }), expectExact }
}

describe('followFiles()', () => {
  it.each(['always', 'never'])('is exact after power loss at each operation, with sync: %s', async sync => {
    const { open, run, copyDisk, expectExact } = await setUpChanged()
    let operation = 1
    for (; ; operation++) {
      const fileSystem = copyDisk()
      const wal = await open('simulated', { fileSystem, sync })
      fileSystem.crashAt(fileSystem.operations + operation)
      await run({}, wal).catch(error => expect(fileSystem.crashed, error).toBe(true))
      const hasFinished = !fileSystem.crashed
      for (const seed of IS_SOAK ? [0, 1, 2, 3, 4, 5] : [0, 2 + operation])
        await expectExact(await open('simulated', { fileSystem: fileSystem.crash({ seed }) }))
      if (hasFinished) break
    }
    expect(operation).toBeGreaterThan(3)
  })

  it.each(['abort', 'close', 'abort and close'])('is exact after %s in any turn of the event loop', async how => {
    const { inbox, open, copyDisk, expectExact } = await setUpChanged()
    for (let delay = 0, hasFinished = false; !hasFinished; delay += IS_SOAK ? 1 : 1 + (delay >> 2)) {
      const fileSystem = copyDisk()
      const wal = await open('simulated', { fileSystem })
      const stop = new AbortController()
      const outcome = followFiles(wal, inbox, { ...ALL, signal: stop.signal }).then(
        () => 'resolved',
        error => error.code,
      )
      await turns(delay)
      hasFinished = wal.committedIndex === 159
      if (how !== 'close') stop.abort()
      if (how !== 'abort') await wal.close()
      expect(await outcome).toBe(how === 'close' ? 'WAL_CLOSED' : 'resolved')
      await expectExact(how === 'abort' ? wal : await open('simulated', { fileSystem }))
    }
  })

  it('stores the lines again that truncateAfter() has removed', async () => {
    const { open, run, copyDisk, expectExact } = await setUpChanged()
    const wal = await open('simulated', { fileSystem: copyDisk() })
    const { lastIndex } = wal
    await run({}, wal)
    await wal.truncateAfter(lastIndex)
    await expectExact(wal)
  })
})
