import { describe, expect, test } from 'vitest'
import { copyWal, verifyWal } from '../../src/extensions/admin/index.js'
import { openMemoryWal } from '../../src/extensions/testing/index.js'
import { openWal, text, type WalOptions } from '../../src/index.js'
import { appendLargest, deadLetterAll, expectLetterOf } from '../helpers/dead-letters.js'
import { CAN_SHARE } from '../helpers/platform.js'
import { openInRole, ROLES } from '../helpers/shared/roles.js'

const LIMITS: [string, WalOptions][] = [
  ['maxEntryBytes', { maxEntryBytes: 2000, maxBatchBytes: 2000 }],
  ['a tiny maxEntryBytes', { maxEntryBytes: 60 }],
  ['retention.maxBytes', { retention: { maxBytes: 1 << 20 } }],
]

const METADATA = { key: 'k', headers: { own: 'kept' } }

/** A length just above the longest text that such a log accepts. */
async function tooLong(options: WalOptions): Promise<number> {
  let length = 0
  for (let step = 1 << 19; step >= 16; step /= 2) {
    await using probe = await openMemoryWal({ ...options, encoding: text() })
    if (await probe.append('x'.repeat(length + step), METADATA).catch(() => 0)) length += step
  }
  return length + 32
}

describe.each(['binary', 'ndjson'] as const)('in the %s format', format => {
  describe.each(CAN_SHARE ? ROLES : ROLES.slice(0, 1))('a dead-letter log on %s', role => {
    test.each(LIMITS)('takes the largest entry that %s allows', async (_, limits) => {
      const options = { ...limits, format, encoding: text() }
      await using wal = await openMemoryWal(options)
      const target = await openInRole(role, options)
      await wal.append('small')
      const index = await appendLargest(wal, METADATA, await tooLong(options))
      await deadLetterAll(wal, target.wal)
      await target.close()

      const { directory } = target.owned
      expect(await verifyWal(directory)).toMatchObject({ ok: true })
      await using reopened = await openWal(directory, options)
      await using copy = await openMemoryWal(options)
      await copyWal(reopened, copy)
      expectLetterOf(await copy.get(2), await wal.get(index))
    })
  })
})

test.each(['walrus-error', 'walrus-deletion'])('an entry that brings its own %s still fits', async name => {
  const options = { encoding: text(), maxEntryBytes: 2000 }
  await using wal = await openMemoryWal(options)
  await using deadLetter = await openMemoryWal(options)
  await appendLargest(wal, { headers: { [name]: 'x'.repeat(1000) } }, 2000)
  await deadLetterAll(wal, deadLetter)

  expect((await deadLetter.get(1)).data).toBe((await wal.get(1)).data)
  await expect(wal.append('x'.repeat(2000), { key: 'k', headers: { [name]: '' } })).rejects.toMatchObject({
    code: 'WAL_ENTRY_TOO_LARGE',
  })
})

test('an entry that is too large for a smaller dead-letter log stops the consumer', async () => {
  await using wal = await openMemoryWal({ encoding: text() })
  await using deadLetter = await openMemoryWal({ encoding: text(), maxEntryBytes: 100 })
  await wal.append('x'.repeat(101))
  await expect(deadLetterAll(wal, deadLetter)).rejects.toMatchObject({ code: 'WAL_ENTRY_TOO_LARGE' })
})
