import { readdirSync, readFileSync, statSync, writeFileSync } from 'node:fs'
import { expect, it } from 'vitest'
import { inspectWal, repairWal } from '../../src/extensions/admin/index.js'
import type { WalOptions } from '../../src/index.js'
import { indexes, useWorkingDirectory, walrus } from '../helpers/cli/in-process.js'
import { openLog } from '../helpers/open-log.js'
import { IS_WINDOWS } from '../helpers/platform.js'

useWorkingDirectory()

async function writeLog(options: Pick<WalOptions, 'format'> = {}, checkpoint = 4): Promise<void> {
  await using wal = await openLog('log', options)
  await wal.append('SECRET', { key: 'gone' })
  await wal.append('second')
  await wal.append('third')
  await wal.deleteKey('gone', 'tombstone')
  await wal.consumer('mailer').checkpoint(checkpoint)
}

const hasSecret = (directory: string) =>
  readdirSync(directory).some(name => name.endsWith('.wal') && readFileSync(`${directory}/${name}`).includes('SECRET'))

it('erases deleted entries, which info, verify and cat then understand', async () => {
  await writeLog()
  expect(await walrus('compact log')).toMatchObject({
    status: 0,
    err: expect.stringContaining('erased 1 entry in 1 segment'),
  })
  expect(hasSecret('log')).toBe(false)
  expect((await walrus('info log')).out).toMatch(/erased +deletions through 4/)
  expect((await walrus('verify log')).status).toBe(0)
  expect(await indexes('cat log')).toEqual([2, 3, 4])
})

it.each(['compact log', 'delete-key log kept --yes', 'consumers reset log mailer'])(
  '"%s" keeps the file mode',
  async line => {
    const wal = await openLog('log', { fileMode: 0o640, rotation: { maxEntries: 1 } })
    await wal.append('SECRET', { key: 'gone' })
    await wal.append('public', { key: 'kept' })
    await wal.deleteKey('gone', 'tombstone')
    await wal.consumer('mailer').checkpoint(3)
    await wal.close()
    expect((await walrus(line)).status).toBe(0)
    const files = readdirSync('log', { recursive: true }).map(name => statSync(`log/${name}`))
    // Windows has no modes.
    if (!IS_WINDOWS)
      expect(new Set(files.filter(file => file.isFile()).map(({ mode }) => mode & 0o777))).toEqual(new Set([0o640]))
  },
)

it('refuses a copy that omits an entry which a consumer has not processed', async () => {
  await writeLog({}, 0)
  expect(await walrus('copy log copy')).toMatchObject({ status: 1, err: expect.stringContaining("consumer 'mailer'") })
  expect(readdirSync('.')).toEqual(['log'])
})

it('compresses with --compress, which info, verify, dump, cat and copy then understand', async () => {
  await writeLog()
  expect((await walrus('compact log --compress')).status).toBe(0)
  expect((await walrus('info log')).out).toMatch(/uncompressed\)[\s\S]* compressed /)
  expect((await walrus('dump log 1')).out).toMatch(/commit/)
  await walrus('copy log copy')
  for (const log of ['log', 'copy']) {
    expect((await walrus(`verify ${log}`)).status).toBe(0)
    expect(await indexes(`cat ${log}`)).toEqual([2, 3, 4])
  }
})

it('names a consumer that holds a deletion, and passes it with --up-to', async () => {
  await writeLog({}, 1)
  const err = expect.stringMatching(/held by consumer 'mailer'.*--up-to 4/)
  expect(await walrus('compact log')).toMatchObject({ status: 1, err })
  expect(hasSecret('log')).toBe(true)
  await walrus('compact log --up-to 4')
  expect(hasSecret('log')).toBe(false)
})

it('refers an NDJSON log to walrus-wal copy, which omits deleted payloads', async () => {
  await writeLog({ format: 'ndjson' })
  expect(await walrus('compact log')).toMatchObject({ status: 1, err: expect.stringContaining('walrus-wal copy') })
  await walrus('copy log clean')
  expect([hasSecret('clean'), (await walrus('verify clean')).status]).toEqual([false, 0])
})

it('omits deleted payloads from the copy of a log with gaps', async () => {
  await writeLog()
  const { path } = (await inspectWal('log')).segments[0]!
  const bytes = readFileSync(path)
  bytes[bytes.indexOf('second')]! ^= 1
  writeFileSync(path, bytes)
  await repairWal('log', { strategy: 'salvage', dryRun: false, output: 'repaired' })
  await walrus('copy repaired clean')
  expect([hasSecret('repaired'), hasSecret('clean')]).toEqual([true, false])
  expect(await indexes('cat clean')).toEqual([3, 4])
})
