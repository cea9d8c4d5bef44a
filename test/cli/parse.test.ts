import { expect, it } from 'vitest'
import { archiveAge, entryFilter, time } from '../../src/cli/support/parse.js'
import { json } from '../../src/index.js'
import { walrus } from '../helpers/cli/in-process.js'

it.each(['6m', '1.5m', '6m15d', '15d6m', '6m12h'])('refuses to delete beyond %s, which could mean months', text => {
  expect(() => archiveAge('--max-age', text)).toThrow('months or minutes')
})

it.each([
  ['180d', 180 * 86_400_000],
  ['1h30m', 5_400_000],
  ['5m30s', 330_000],
  ['6ms', 6],
])('takes the age %s', (text, ms) => {
  expect(archiveAge('--max-age', text)).toBe(ms)
})

it.each(['2026-03-01 12:00', '2026-03-01T12:00:00.000', '2026-03-01 12', '2026-03-01 ', '2026-03-01 12:00 CST'])(
  "refuses the time '%s', whose zone is missing or ambiguous",
  text => {
    expect(() => time('--at', text)).toThrow('with its zone')
  },
)

it.each(['2026-03-01T12:00Z', '2026-03-01 13:00:00+01', '2026-03-01T07:00-05:00', '2026-03-01 12:00 UTC'])(
  'takes the time %s',
  text => {
    expect(time('--at', text)).toBe(Date.UTC(2026, 2, 1, 12))
  },
)

it('refuses a --refresh that could mean months', async () => {
  expect((await walrus('ship log archive --once --refresh 6m')).err).toContain('months or minutes')
})

it('refuses a time without a zone in a filter', async () => {
  const after = (time: string) => entryFilter(`timestamp(data.at) > timestamp("${time}")`, json())
  await expect(after('2026-03-01T12:00:00.000')).rejects.toThrow('needs its zone')
  await expect(after('2026-03-01T12:00:00.000Z')).resolves.toBeTypeOf('function')
  await expect(after('2026-03-01T07:00:00-05:00')).resolves.toBeTypeOf('function')
})

it.each([
  '2026',
  '202603',
  '600',
  '20260301',
  '202603011200',
  '20260301120000',
  '1772366400',
  '1772366400.5',
  '1772366400000000',
])('refuses the time %s, which could be a date or have another unit', text => {
  expect(() => time('--at', text)).toThrow('13 digits')
})

it.each(['1772366400000', '1772366400000.5', '0'])('takes %s as Unix milliseconds', text => {
  expect(time('--at', text)).toBe(Number(text))
})
