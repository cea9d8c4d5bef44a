import { describe, expect, it } from 'vitest'
import { bytes, json, text } from '../../src/codec/encodings/encoding.js'
import type { Entry } from '../../src/common/types/entries.js'
import type { WalOptions } from '../../src/common/types/opening.js'
import { repairWal, verifyWal } from '../../src/extensions/admin/index.js'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { followWal } from '../../src/index.js'
import { collectEntries } from '../helpers/log-fixture.js'
import { directory, openBytes, openLog, openLogWithDefaults } from '../helpers/open-log.js'
import { walError } from '../helpers/waiting.js'

const formats = [['binary'], ['ndjson']] as const

const open = openLogWithDefaults({ dsync: false })

async function writeEntries(fs: SimulatedFileSystem, options: WalOptions): Promise<Entry<string>[]> {
  const wal = await open(fs, options)
  await wal.append('with', { headers: { source: 'a', offset: '7' }, timestamp: 1000 })
  await wal.append('without', { timestamp: 2000 })
  await wal.rotate()
  const transaction = wal.transaction()
  transaction.append('in a transaction', { headers: { source: 'b' }, timestamp: 3000 })
  transaction.append('and on', { timestamp: 4000 })
  await transaction.commit()
  const entries = await collectEntries(wal.replay())
  await wal.close()
  return entries
}

describe.each(formats)("entry headers in format '%s'", format => {
  it('are preserved by backups and followers', async () => {
    const fs = new SimulatedFileSystem()
    const entries = await writeEntries(fs, { format })
    const wal = await open(fs)
    await wal.backup('/backup')
    await using follower = await followWal(directory, { encoding: text(), fileSystem: fs })
    expect(await follower.getRange(1, 4)).toEqual(entries)
    await wal.append('later', { headers: { source: 'c' } })
    await follower.waitForCommit(5)
    expect((await follower.get(5)).headers).toEqual({ source: 'c' })
    await wal.close()
    await using copy = await openLog(fs, { directory: '/backup' })
    expect(await copy.getRange(1, 4)).toEqual(entries)
  })

  it('are preserved by salvage', async () => {
    const fs = new SimulatedFileSystem()
    const entries = await writeEntries(fs, { format })
    const path = (await fs.list(directory)).filter(name => name.endsWith('.wal')).sort()[0]!
    const content = Buffer.from(fs.contents(`${directory}/${path}`))
    const at = content.indexOf('without')
    content[at]! ^= 1
    fs.place(`${directory}/${path}`, content)
    await repairWal(directory, { strategy: 'salvage', dryRun: false, output: '/repaired', fileSystem: fs })
    await using repaired = await openLog(fs, { directory: '/repaired' })
    const salvaged = await collectEntries(repaired.replay({ skipGaps: true }))
    const without = ({ checksum, ...rest }: Entry<string>) => rest
    expect(salvaged.map(without)).toEqual([entries[0]!, entries[2]!, entries[3]!].map(without))
  })

  it('are not included in a copied payload buffer', async () => {
    const fs = new SimulatedFileSystem()
    await using wal = await openBytes(fs, { directory, format, dsync: false })
    await wal.append('some data', { headers: { of: 'it' } })
    const [copied] = await collectEntries(wal.replay({ copy: true }))
    for (const { data } of [wal.getSync(1), await wal.get(1), copied!]) {
      expect([data.toString(), data.buffer.byteLength]).toEqual(['some data', 9])
    }
  })

  it('are covered by the checksum in every byte', async () => {
    const fs = new SimulatedFileSystem()
    const wal = await open(fs, { format })
    await wal.append('data', { headers: { source: 'somewhere' } })
    await wal.append('proof')
    await wal.close()
    const name = (await fs.list(directory)).find(one => one.endsWith('.wal'))!
    const original = Buffer.from(fs.contents(`${directory}/${name}`))
    const start = original.indexOf('{"source"') - (format === 'binary' ? 4 : 10)
    const end = original.indexOf('somewhere') + 11
    for (let at = start; at < end; at++) {
      const corrupt = Buffer.from(original)
      corrupt[at]! ^= 1 << (at % 8)
      fs.place(`${directory}/${name}`, corrupt)
      expect((await verifyWal(directory, { fileSystem: fs })).ok, `byte ${at - start}`).toBe(false)
      await using read = await open(fs)
      await walError(read.get(1), 'WAL_CORRUPT')
    }
  })
})

describe('entry headers in NDJSON', () => {
  it('are a separate property before the data', async () => {
    const lines = async (encoding: 'json' | 'bytes') => {
      const fs = new SimulatedFileSystem()
      const options = { fileSystem: fs, format: 'ndjson' } as const
      const wal = await openLog(directory, { ...options, encoding: (encoding === 'json' ? json() : bytes()) as never })
      await wal.append((encoding === 'json' ? { n: 1 } : Buffer.from([255])) as never, { headers: { a: 'ä"}', b: '' } })
      await wal.close()
      const name = (await fs.list(directory)).find(one => one.endsWith('.wal'))!
      return fs.contents(`${directory}/${name}`).toString().trim().split('\n')
    }
    const [line, binary] = [(await lines('json')).at(-1)!, (await lines('bytes')).at(-1)!]
    expect(JSON.parse(line)).toMatchObject({ index: 1, flags: 5, headers: { a: 'ä"}', b: '' }, data: { n: 1 } })
    expect(line).toMatch(
      /^\{"index":1,"term":0,"timestamp":[^,]+,"flags":5,"checksum":\d+,"headers":\{[^}]+\}","b":""\},"data":/,
    )
    expect(JSON.parse(binary)).toMatchObject({ headers: { a: 'ä"}', b: '' }, base64: '/w==' })
  })
})
