import { expect, it } from 'vitest'
import { createLog, download, enter, expectText, inspect, page, row } from './browser.js'

it('links a deleted key to its stored versions, and reports a typo in the filter where it is', async () => {
  const wal = await createLog()
  await wal.deleteKey('cart/0', '{}')
  await inspect(wal, 'entries?key=cart/0')
  await expectText(row(301)).toContain('deletes the key')
  expect((await download()).lines.map(line => JSON.parse(line).index)).toEqual([301])
  await enter('filter', 'data.order > 1 and true')
  await expectText(page.getByRole('alert')).toContain('Invalid filter at character 16')

  await page.getByRole('link', { name: 'Show those that are still stored' }).click()
  await expectText('range').toMatch(/^6 matches, searched 301 /)
  await expectText('deleted').toContain('not been erased')
})

it('shows escaped letters as letters, except under Raw, and keeps control characters visible', async () => {
  const wal = await createLog()
  const stored = String.raw`{"city":"\u0141\u00f3d\u017a \ud83d\ude00","path":"C:\\u0041","odd":"\u202e\u0022"}`
  await wal.append(stored)
  await inspect(wal, 'entries')
  await expectText(row(301)).toContain(String.raw`{"city":"Łódź 😀","path":"C:\\u0041","odd":"\u202e\""}`)
  await expectText('payload').toContain('city: "Łódź 😀"')
  await expectText('payload').toContain(String.raw`odd: "\u202e\""`)
  await page.getByLabel('Raw').check()
  await expectText('payload').toBe(stored)
})

it('ignores the stroke of a letter in a search, and explains one that is too long', async () => {
  const wal = await createLog()
  await wal.appendBatch(['"Łódź"', '"Søren"', '"Đà Nẵng"'])
  await inspect(wal, 'entries')
  for (const [i, search] of ['lodz', 'SOREN', 'da nang'].entries()) {
    await enter('search', search)
    await expectText('selected').toBe(`Entry ${301 + i}`)
    await expectText('range').toMatch(/^1 match, searched 303/)
  }
  await enter('search', 'я'.repeat(3000))
  await expectText(page.getByRole('alert')).toContain('Shorten the search')
})

it('shows the digits of a Japanese key, and the payload in a narrow window', async () => {
  const wal = await createLog()
  await wal.append('{}', { key: '東京都千代田区の注文番号と配送先の記録-0042' })
  await inspect(wal, 'entries')
  await page.setViewportSize({ width: 900, height: 700 })
  const key = row(301).locator('td:has(.key)')
  await expectText(key).toMatch(/^東京都.*….*-0042$/)
  expect(await key.evaluate(cell => cell.scrollWidth - cell.clientWidth)).toBe(0)
  expect((await row(301).locator('td').last().boundingBox())!.width).toBeGreaterThan(250)
})
