import { readFileSync } from 'node:fs'
import { pipeline } from 'node:stream/promises'
import { describe, expect, it } from 'vitest'
import type { Wal } from '../../../src/index.js'
import { deferred } from '../../../src/util/waiters.js'
import { fromRoot } from '../../helpers/project.js'
import { enter, expectText, HOSTS, inspectIn, openView, page, row, TIMEOUT, textLog } from './browser.js'

const IDS = { uniqueBy: (line: string) => JSON.parse(line).id, newestBy: (line: string) => JSON.parse(line).revision }

function pay(wal: Wal<string>, revision: number, fields = {}): Promise<void> {
  const payment = { id: 'pay-120', revision, day: '2026-01-02', cents: 220 * revision, ...fields }
  return pipeline([JSON.stringify(payment)], wal.writable(IDS))
}

describe.each(HOSTS)('the inspector in the %s', host => {
  it("finds the first correction after a report's time, by the steps of the manual", async () => {
    const wal = await textLog()
    await pay(wal, 1)
    const reportedAt = (await wal.get(1)).timestamp + 1
    await expect.poll(() => Date.now()).toBeGreaterThan(reportedAt)
    await pay(wal, 2)
    await inspectIn(host, wal, 'entries')
    await enter('jump', new Date(reportedAt).toISOString())
    await page.waitForURL(/index=2/)

    const manual = readFileSync(fromRoot('docs/operations/inspector.md'), 'utf8')
    const [, filter] = /`(replacesIndex > 0 && index \S+) \d+`/.exec(manual)!
    await enter('filter', `${filter} 2`)
    await expectText('range').toMatch(/^1 match, searched 2/)
    await expectText(row(2)).toContain('current version')

    await openView('entries')
    await openView('overview')
    await openView('entries')
    await expectText('range').toMatch(/^1 match, searched 2/)

    await wal.append('{}', { key: 'pay-120' })
    await expectText(row(2).locator('.marks')).toBe('correction')
    await enter('filter', 'index >')
    await expectText(page.locator('.list .empty')).toBe('The search has failed.')
  })

  it('shows a whole mark beside four columns at 1280 px', async () => {
    const wal = await textLog()
    await pay(wal, 1)
    await wal.appendBatch(Array(59_999).fill('{}'))
    await pay(wal, 2)
    await inspectIn(host, wal, 'entries')
    await page.setViewportSize({ width: 1280, height: 720 })
    const columns = ['cents', 'day', 'id', 'revision'].map(name => `&column=data.${name}`).join('')
    await page.evaluate(hash => location.assign(hash), `#entries?key=pay-120${columns}`)
    await expectText(row(1).locator('.marks')).toBe('replaced by 60,001')
    await expectText(row(1).locator('.marks + td')).toBe('220')
    const list = (await page.locator('.list').boundingBox())!
    for (const cell of await page.locator('.marks, .marks + td').all()) {
      const { x, width } = (await cell.boundingBox())!
      expect(x + width).toBeLessThanOrEqual(list.x + list.width)
      expect(await cell.evaluate(({ scrollWidth, clientWidth }) => scrollWidth - clientWidth)).toBe(0)
    }
  })

  it('shows each entry from its top, says that it is loading, and retries its successor', async () => {
    const wal = await textLog()
    const lines = Array.from({ length: 100 }, (_, n) => n)
    for (const revision of [1, 2, 3]) await pay(wal, revision, { lines })
    await inspectIn(host, wal, 'entries')
    await expectText('selected').toBe('Entry 3')
    const boxes = page.locator('.details, [data-testid=payload]')
    const offsets = () => boxes.evaluateAll(all => all.map(box => box.scrollTop))
    await boxes.evaluateAll(all => all.map(box => box.scrollTo(0, 50)))
    expect(await offsets()).toEqual([50, 50])
    await row(2).locator('td').first().click()
    await expectText('selected').toBe('Entry 2')
    await expect.poll(offsets, TIMEOUT).toEqual([0, 0])

    const { promise: isFast, resolve } = deferred<void>()
    await page.route(/api\/entry\?index=1/, route => isFast.then(() => route.continue()))
    await page.route(/api\/entry\?index=2/, route => route.abort())
    await row(1).locator('td').first().click()
    await expectText(page.locator('.details')).toBe('Loading entry 1…')
    resolve()
    await expectText(page.locator('.details').getByRole('alert')).toContain('Failed to fetch')
    await page.unrouteAll()
    await expectText('successor-payload').toContain('cents: 440')
  })
})
