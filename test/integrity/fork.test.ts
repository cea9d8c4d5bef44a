import { describe, expect, it } from 'vitest'
import { verifyWal } from '../../src/extensions/admin/index.js'
import { type BytesWal, directory, openBytes } from '../helpers/open-log.js'
import { closedImage, type Files, filesIn, restore, withFile } from '../helpers/segments/image.js'
import { readAll, type Written } from '../helpers/small-log.js'
import { checkOutcome } from './outcome.js'

async function extendCopy(files: Files, write: (wal: BytesWal) => Promise<unknown>) {
  const fs = await restore(files)
  const wal = await openBytes(fs, { dsync: false })
  await write(wal)
  const entries: Written[] = await readAll(wal)
  await wal.close()
  return { files: await filesIn(fs), entries }
}

/** Two diverged copies of a log, with equal IDs, salts and lengths but different entries. */
async function forks() {
  const { files, segments } = await closedImage()
  const write = (word: string) => async (wal: BytesWal) => {
    await wal.append(word)
    await wal.rotate()
    await wal.append('later')
  }
  return {
    a: await extendCopy(files, write('aaaa')),
    b: await extendCopy(files, write('bbbb')),
    shared: segments.at(-1)!,
  }
}

describe('a segment from a diverged copy', () => {
  it('is rejected even if its length matches', async () => {
    const { a, b, shared } = await forks()
    expect(b.files.get(shared)!.length).toBe(a.files.get(shared)!.length)
    const mixed = withFile(a.files, shared, b.files.get(shared)!)
    const outcome = await checkOutcome(mixed, a)
    expect(outcome).toMatchObject({ kind: 'rejected', error: { code: 'WAL_CORRUPT', segment: shared } })
    expect((await verifyWal(directory, { fileSystem: await restore(mixed) })).ok).toBe(false)
  })

  it('is rejected by get, getSync and getRange', async () => {
    const { a, b, shared } = await forks()
    const foreign = b.entries.find(({ data }) => data === 'bbbb')!.index
    for (const read of [
      (wal: BytesWal) => wal.get(foreign),
      async (wal: BytesWal) => wal.getSync(foreign),
      (wal: BytesWal) => wal.getRange(foreign, foreign + 1),
    ]) {
      const wal = await openBytes(await restore(withFile(a.files, shared, b.files.get(shared)!)), { dsync: false })
      await expect(read(wal)).rejects.toMatchObject({ code: 'WAL_CORRUPT', segment: shared })
    }
  })
})
