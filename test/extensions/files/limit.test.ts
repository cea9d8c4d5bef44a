import * as fs from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { health } from '../../../src/index.js'
import { eventually, lines, reasons, setUp } from './rig.js'

/** A log that has room for only ten files. */
async function setUpCrowded() {
  const rig = await setUp({ sync: 'never' })
  const producer = (i: number) => ({ producer: { id: `application-${i}`, sequence: 1 } })
  await Promise.all(Array.from({ length: 950 }, (_, i) => rig.wal.appendBatch([], producer(i))))
  const names = (prefix: string, count: number) => Array.from({ length: count }, (_, i) => `${prefix}${i}`)
  return {
    ...rig,
    write: (prefix: string, count: number) =>
      names(prefix, count).forEach(name => void fs.writeFileSync(rig.path(name), lines(name, 1))),
    remove: (prefix: string, count: number) => names(prefix, count).forEach(name => void fs.rmSync(rig.path(name))),
  }
}

describe('the limit', () => {
  it('is 900 files, which leaves 124 producers to the application', async () => {
    const { open, path, run } = await setUp()
    const wal = await open('simulated', { fileSystem: new SimulatedFileSystem() })
    for (let i = 0; i < 902; i++) fs.writeFileSync(path(`job${i}`), lines(`job${i}`, 1))
    const report = await run({}, wal)
    expect([report.entries, reasons(report)]).toEqual([900, Array(2).fill(['limit', true])])
    for (let i = 0; i < 124; i++) await wal.appendBatch([], { producer: { id: `application-${i}`, sequence: 1 } })
  })

  it('fails health() until files are removed, and a backup continues alone', async () => {
    const { root, wal, open, run, follow, write, remove } = await setUpCrowded()
    write('a', 10)
    await run()
    await wal.backup(join(root, 'backup'))
    write('b', 3)
    const stop = follow()
    await eventually(() => expect(health(wal).reasons).toEqual(Array(3).fill(expect.stringContaining('at most 900'))))
    remove('a', 3)
    await eventually(() => expect([wal.committedIndex, health(wal).ok]).toEqual([13, true]))
    await stop()
    expect(await run({}, await open('backup'))).toMatchObject({ entries: 3, unread: [] })
  })

  it.each(['has ended', 'still runs'])('takes room from the missing files of a name that %s', async state => {
    const { wal, run, follow, write, remove } = await setUpCrowded()
    const [a, b] = [
      { name: 'a', match: /^a/ },
      { name: 'b', match: /^b/ },
    ]
    write('a', 10)
    await run(a)
    remove('a', 6)
    const stop = state === 'still runs' ? follow(a) : undefined
    if (stop === undefined) await run(a)

    write('b', 7)
    await eventually(async () => expect(reasons(await run(b))).toEqual([['limit', true]]))
    await stop?.()
    await run(a)
    expect(wal.lastIndex).toBe(16)
  })

  it('names the other names that hold the places, and reads the file once they have run', async () => {
    const { wal, open, run, write, remove } = await setUpCrowded()
    const a = { name: 'a', match: /^a/ }
    const b = { name: 'b', match: /^b/ }
    write('a', 10)
    await run(a)
    await wal.close()
    remove('a', 10)
    write('b', 1)

    const reopened = await open('log')
    const { unread } = await run(b, reopened)
    expect(unread).toMatchObject([
      { message: expect.stringMatching(/other names \(a\).*call followFiles\(\) for them/) },
    ])
    await run(a, reopened)
    expect(await run(b, reopened)).toMatchObject({ entries: 1, unread: [] })
  })

  it('forgets nothing while the folder is empty and no file needs room', async () => {
    const { run, write, remove } = await setUpCrowded()
    write('a', 10)
    await run()
    remove('a', 10)
    await run()
    write('a', 10)
    expect((await run()).entries).toBe(0)
  })
})
