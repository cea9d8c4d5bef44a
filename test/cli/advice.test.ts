import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { shipperName } from '../../src/common/hold-kind.js'
import { directoryStore, shipWal } from '../../src/extensions/ship/index.js'
import { nodeFileSystem } from '../../src/file-system/node.js'
import { openWal, text } from '../../src/index.js'
import { withOverrides } from '../../src/util/overrides.js'
import { badInode, badSector } from '../helpers/bad-sector.js'
import { useWorkingDirectory, walrus } from '../helpers/cli/in-process.js'

useWorkingDirectory()

const zero = (path: string, from: number, to: number) => writeFileSync(path, readFileSync(path).fill(0, from, to))

/** A shipped log of one batch from a producer, and one more entry. Returns a function that damages the batch's end. */
async function createLog(): Promise<() => void> {
  mkdirSync('archive')
  const wal = await openWal('log', { encoding: text() })
  await wal.appendBatch(['first', 'second'], { producer: { id: 'import', sequence: 1 } })
  await wal.append('third')
  await wal.consumer('mailer').checkpoint(1)
  await (await shipWal(wal, directoryStore('archive'))).close()
  const { path } = wal.segments()[0]!
  await wal.close()
  const at = readFileSync(path).indexOf('second')
  return () => zero(path, at, at + 1)
}

it("refuses a seek by index past replaced entries, names the safe index, and accepts 'end'", async () => {
  const wal = await openWal('log')
  await wal.appendBatch(['kept', 'old', 'old'])
  await wal.consumer('mailer').checkpoint(3)
  await wal.truncateAfter(1)
  await wal.appendBatch(['new', 'new'])
  await wal.close()

  expect((await walrus('consumers seek log mailer 4')).err).toContain('and seek to 2.')
  expect(await walrus('consumers seek log mailer end')).toMatchObject({ status: 0 })
})

describe('verify beside a busy writer', () => {
  it('does not take a new commit in preallocated space for damage', async () => {
    const wal = await openWal('log', { encoding: text() })
    // Preallocation starts after 64 KiB of small commits.
    while (wal.lastIndex < 40) await wal.append('x'.repeat(4000))
    const { path } = wal.segments()[0]!
    const { open } = nodeFileSystem
    const spy = vi.spyOn(nodeFileSystem, 'open').mockImplementation(async (...request) => {
      const file = await open.apply(nodeFileSystem, request)
      if (file.path !== path) return file
      // Counted for each open, because a finding is confirmed by a second pass.
      let reads = 0
      return withOverrides(file, {
        async read(...range) {
          if (++reads <= 6) for (const data of ['one', 'two']) await wal.append(data)
          return file.read(...range)
        },
      })
    })
    const { out } = await walrus('verify log').finally(() => spy.mockRestore())
    await wal.close()
    expect(out).toContain('log: intact')
  })
})

describe('the advice for a damaged log', () => {
  it('names the archive before a repair', async () => {
    const damage = await createLog()
    damage()
    const archiveFirst = /ship --once.*restore --promote.*walrus-wal repair/
    expect((await walrus('verify log')).out).toMatch(archiveFirst)
    expect((await walrus('cat log')).err).toMatch(archiveFirst)
    expect((await walrus('repair log --dry-run')).out).toMatch(/ship --once.*cannot ship to that archive/)
  })

  it("warns of duplicates if a producer's only batch has lost its end", async () => {
    const damage = await createLog()
    damage()
    const [salvage] = (await walrus('repair log --dry-run')).out.split('truncate-at-damage keeps')
    expect(salvage).toContain('can store kept entries a second time')
  })

  it('warns of key versions even if no entry with a key is left', async () => {
    const wal = await openWal('log', { encoding: text() })
    await wal.append('first', { key: 'cart' })
    await wal.append('second')
    const { path } = wal.segments()[0]!
    await wal.close()
    const at = readFileSync(path).indexOf('first')
    zero(path, at, at + 1)
    expect((await walrus('repair log --dry-run')).out).toContain('Key versions may be reused')
  })

  it('is a seek for a bad checkpoint, which mends it', async () => {
    await createLog()
    zero('log/consumers/mailer', 0, 8192)
    expect((await walrus('verify log')).out).toMatch(/needs no repair.*consumers seek/)
    expect(await walrus('consumers seek log mailer 2')).toMatchObject({ status: 0 })
    expect(await walrus('verify log')).toMatchObject({ status: 0 })
  })

  it('is a seek for a checkpoint that gives EIO', async () => {
    await createLog()
    onTestFinished(badSector('log/consumers/mailer', 0))
    expect((await walrus('verify log')).out).toMatch(/needs no repair.*consumers seek/)
    expect(await walrus('consumers seek log mailer 2')).toMatchObject({ status: 0 })
    expect(await walrus('verify log')).toMatchObject({ status: 0 })
  })

  it('is a repair for a segment that cannot be opened, which reports its entries', async () => {
    const wal = await openWal('log', { encoding: text() })
    await wal.appendBatch(['first', 'second'])
    const { path } = (await wal.rotate())!
    await wal.append('third')
    await wal.close()
    onTestFinished(badInode(path))
    expect((await walrus('verify log')).out).toContain('walrus-wal repair')
    const out = expect.stringContaining('salvage keeps 1 entry and loses 2')
    expect(await walrus('repair log --strategy salvage --yes')).toMatchObject({ status: 0, out })
  })

  it.each<[string, (path: string) => void]>([
    ['is zeroed', path => zero(path, 0, 8192)],
    ['gives EIO', path => onTestFinished(badSector(path, 0))],
  ])(
    "is a restart for a shipper's checkpoint that %s, because a seek could release unshipped entries",
    async (_, damage) => {
      await createLog()
      damage(`log/consumers/${shipperName(directoryStore('archive').name)}`)
      expect((await walrus('verify log')).out).toMatch(/needs no repair.*Restart/)
      const wal = await openWal('log', { encoding: text() })
      await (await shipWal(wal, directoryStore('archive'))).close()
      await wal.close()
      expect(await walrus('verify log')).toMatchObject({ status: 0 })
    },
  )

  it('is a restart for one bad slot of the manifest, which mends it', async () => {
    await createLog()
    zero('log/manifest', 0, 4096)
    expect((await walrus('verify log')).out).toMatch(/needs no repair.*Restart/)
    await (await openWal('log', { encoding: text() })).close()
    expect(await walrus('verify log')).toMatchObject({ status: 0 })
  })
})
