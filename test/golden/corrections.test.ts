import { pipeline } from 'node:stream/promises'
import { describe, expect, it, vi } from 'vitest'
import { z } from 'zod'
import { MergedFilter } from '../../src/codec/keys/merged-filter.js'
import { verifyWal } from '../../src/extensions/admin/index.js'
import { json } from '../../src/index.js'
import { useCopyOf } from './copy.js'

/**
 * What release 0.4 (commit 4eff08bce) added to the format: corrections, the digest of an id's spelling, and merged key
 * filters. write-corrections.mjs shows what the logs contain. Every later release must read them, so never regenerate them.
 */
const { pathOf, open } = useCopyOf('format-0.4-corrections')

const uniqueBy = ({ id }: { id: string }) => id

describe('the files of release 0.4', () => {
  it.each(['binary', 'ndjson', 'spellings', 'filter'])('verify: %s', async name => {
    expect((await verifyWal(pathOf(name))).findings).toEqual([])
  })

  it.each(['binary', 'ndjson'])('keep their corrections, and take only a newer one: %s', async name => {
    const [a1, a2, a3, a4] = [1, 2, 3, 4].map(revision => ({ id: 'a', cents: revision, revision }))
    const b = { id: 'b', cents: 10, revision: 1 }
    await using wal = await open<typeof b>(name)
    await pipeline([a1, a2, a3, b, a4], wal.writable({ uniqueBy, newestBy: ({ revision }) => revision }))
    const entries = await wal.replay().toArray()
    expect(entries.map(({ data, replacesIndex, replaces }) => [data, replacesIndex, replaces?.data])).toEqual([
      [a1, undefined, undefined],
      [b, undefined, undefined],
      [a2, 1, a1],
      [a3, 3, a2],
      [a4, 4, a3],
    ])
  })

  it('know an id in any spelling, whether its entry has a digest or not', async () => {
    const encoding = json({ schema: z.object({ id: z.string().toLowerCase() }) })
    await using wal = await open<{ id: string }>('spellings', { encoding })
    const records = ['Ab-1', 'AB-1', 'ab-1', 'ab-2', 'Ab-2'].map(id => ({ id }))
    await pipeline(records, wal.writable({ uniqueBy }))
    expect(await wal.replay().toArray()).toMatchObject([
      { key: 'ab-1', headers: { 'walrus-spelling': expect.any(String) } },
      { key: 'ab-2' },
    ])
  })

  it('find every id behind a merged filter', async () => {
    using lacks = vi.spyOn(MergedFilter.prototype, 'lacks')
    const records = Array.from({ length: 36 }, (_, n) => ({ id: `id-${(n * 13) % 36}`, n }))
    const added = { id: 'id-', n: 36 }
    await using wal = await open<typeof added>('filter')
    await pipeline([added, ...[...records].reverse()], wal.writable({ uniqueBy }))
    expect((await wal.replay().toArray()).map(({ data }) => data)).toEqual([...records, added])
    expect(lacks).toHaveReturnedWith(true)
  })
})
