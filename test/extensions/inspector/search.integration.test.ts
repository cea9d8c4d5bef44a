import { expect, it, onTestFinished } from 'vitest'
import { openWal, text } from '../../../src/index.js'
import { scratch } from '../../helpers/inspector.js'
import {
  click,
  createLog,
  download,
  enter,
  expectText,
  inspect,
  inspectFromOutside,
  openView,
  page,
  row,
  TIMEOUT,
} from './browser.js'

it('finds what a row shows in any script, and hex only at the start of a byte', async () => {
  const { directory, remove } = scratch()
  const wal = await openWal(directory)
  onTestFinished(() => wal.close().finally(remove))
  const texts = ['ΚΩΣΤΑΣ', 'İstanbul', 'cafe\u0301', 'Straße', '한글'.normalize('NFD'), 'zero\u200bwidth', 'कि', 'का']
  await wal.appendBatch([
    ...texts.map(one => Buffer.from(one)),
    Buffer.from('0ab00001', 'hex'),
    Buffer.from('01ab00', 'hex'),
  ])
  await wal.append(Buffer.from('-'), { key: 'Zoë', headers: { type: 'refund' } })
  await inspect(wal as never, 'entries')
  await expectText(row(9)).toContain('0a b0 00 01')
  const searches = ['ΚΩΣ', 'istanbul', 'caf\u00e9', 'STRASSE', '한글', 'zerowidth', 'कि', 'का', 'b0 00', 'ab 00', 'zoë']
  for (const [search, index] of [
    ...searches.map((one, i) => [one, i + 1] as const),
    ['κώστας', 1],
    ['refund', 11],
  ] as const) {
    await enter('search', search)
    await expectText('selected').toBe(`Entry ${index}`)
    await expectText('range').toMatch(/^1 match, searched 11/)
  }
})

it('finds a key by the escapes and quotes that its row shows', async () => {
  const { directory, remove } = scratch()
  const wal = await openWal(directory)
  onTestFinished(() => wal.close().finally(remove))
  for (const key of ['order\t1', 'order-2 ']) await wal.append(Buffer.from('-'), { key })
  await inspect(wal as never, 'entries')
  const shownKeys = ['order\\t1', '"order-2 "']
  for (const [i, shown] of shownKeys.entries()) await expectText(row(i + 1)).toContain(shown)
  for (const [i, shown] of shownKeys.entries()) {
    await enter('search', shown)
    await expectText('selected').toBe(`Entry ${i + 1}`)
    await expectText('range').toMatch(/^1 match, searched 2/)
  }
})

it('goes on after 100,000 matches', async () => {
  const wal = await createLog()
  await inspect(wal, 'entries')
  // The server would need 200 requests for as many matches.
  const entries = Array.from({ length: 100_000 }, (_, n) => ({ index: 1 + (n % 250) }))
  await page.route(/api\/find.*from=0/, route => route.fulfill({ json: { entries, next: 251 } }))
  await page.route(/api\/rows/, route => route.abort())
  await enter('search', 'order')
  await expectText('range').toContain('limit reached')
  expect(await page.getByLabel('Follow').isChecked()).toBe(false)
  await page.unrouteAll()
  await click('Show later matches')
  await expectText('range').toBe('50 matches from entry 251 on, searched 300 of 300 entries')
  expect(await page.getByLabel('Follow').isChecked()).toBe(true)
  expect((await download()).lines).toHaveLength(300)
  await expectText('export').toMatch(/^Exported 300 entries.*only 50 /)
  await enter('search', 'Ann')
  await page.getByTestId('export').waitFor({ state: 'detached' })
})

it('says that an export has more than a canceled search, and finishes it on another screen', async () => {
  const wal = await createLog()
  await inspect(wal, 'entries')
  await page.route(/api\/find/, () => {})
  await enter('search', 'Ann')
  await click('Cancel')
  let proceed!: () => void
  const hasLeft = new Promise<void>(resolve => (proceed = resolve))
  await page.route(/api\/export/, route => hasLeft.then(() => route.continue()))
  const downloaded = download()
  await expectText('export').toContain('Exporting')
  await openView('segments')
  await page.locator('main.segments').waitFor()
  proceed()
  expect((await downloaded).lines).toHaveLength(150)
  await expectText('export').toMatch(/^Exported 150 entries.*only 0 /)
})

it('jumps again to the selected entry, and to a time in Unix milliseconds', async () => {
  await inspect(await createLog(), 'entries')
  await enter('jump', '250')
  await expectText('selected').toBe('Entry 250')
  await page.locator('.list').evaluate(list => list.scrollTo(0, 0))
  await row(250).waitFor({ state: 'detached' })
  await enter('jump', '250')
  await row(250).waitFor()
  await enter('jump', String(Date.UTC(2026, 0, 2)))
  await expectText('selected').toBe('Entry 101')
})

it('retries a search until the network returns', async () => {
  await inspect(await createLog(), 'entries')
  await page.route(/api\/find/, route => route.abort())
  await enter('search', 'Ann')
  await expectText(page.getByRole('alert')).toContain('Failed to fetch')
  await page.unrouteAll()
  await expectText('range').toMatch(/^150 matches/)
  expect(await page.getByRole('alert').count()).toBe(0)
})

it('can stop following an empty log', async () => {
  const { directory, remove } = scratch()
  const wal = await openWal(directory, { encoding: text() })
  onTestFinished(() => wal.close().finally(remove))
  await inspect(wal, 'entries')
  await page.getByLabel('Follow').click()
  await row(await wal.append('first')).waitFor()
  expect(await page.getByLabel('Follow').isChecked()).toBe(false)
  await expectText(page.locator('.details')).toBe('No entry selected.')
})

it('pages back through keys after a reload, shows their spaces, and links to a deleted one', async () => {
  const wal = await createLog()
  const keys = [...Array.from({ length: 250 }, (_, n) => `k${1000 + n}`), 'odd ', 'odd\nline']
  await wal.appendEntries(keys.map(key => ({ key, data: '{}' })))
  await wal.deleteKey('cart/49', '"closed"')
  await inspect(wal, 'keys?prefix=k&after=k1199')
  const names = page.locator('tbody th')
  for (const first of ['k1100', 'k1000']) {
    await click('Previous')
    await expectText(names.first()).toBe(first)
  }
  await enter('prefix', 'odd')
  await expect.poll(() => names.allInnerTexts(), TIMEOUT).toEqual(['odd\\nline', '"odd "'])
  await enter('prefix', 'cart/49')
  await page.getByTestId('deleted-keys').getByRole('link', { name: 'cart/49' }).click()
  await expectText('deletion').toContain('This key was deleted')
})

it('says that the count of a compacted log includes erased entries', async () => {
  const wal = await createLog()
  await wal.deleteKey('cart/0', '"closed"')
  await wal.compact()
  await wal.close()
  await inspectFromOutside(wal.directory, 'overview')
  await expectText('Entries, including erased').toBe('301')
})
