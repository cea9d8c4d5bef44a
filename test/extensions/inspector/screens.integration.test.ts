// Walks through the screens in the service and in the command. Each test loads the page once.

import { once } from 'node:events'
import { pipeline } from 'node:stream/promises'
import { firstValueFrom } from 'rxjs'
import { describe, expect, it, onTestFinished } from 'vitest'
import { followWal, openWal, snapshotStore, text, type Wal } from '../../../src/index.js'
import { scanLog } from '../../../src/rxjs.js'
import { scratch } from '../../helpers/inspector.js'
import { openWriter, startServer, uniqueName } from '../../helpers/jetstream/logs.js'
import { click, enter, expectText, inspect, inspectFromOutside, openView, page, row, TIMEOUT } from './browser.js'

const MARKUP = '<img src=x onerror=alert(1)>'
const COUNT = { initial: () => 0, evolve: (count: number) => count + 1, revision: 1 }
const IDS = { uniqueBy: (line: string) => JSON.parse(line).id, newestBy: (line: string) => JSON.parse(line).revision }

async function files(options = {}) {
  const { directory, remove } = scratch()
  const wal = await openWal(directory, { ...options, encoding: text() })
  onTestFinished(() => wal.close().finally(remove))
  return { wal, location: directory }
}

async function jetStream() {
  const { server, nc } = await startServer()
  const name = uniqueName()
  return { wal: await openWriter(nc, name), location: `nats://127.0.0.1:${server.port}/${name}` }
}

/** The table must have one row for each pattern, in alphabetical order, and no other. */
function expectRows(...patterns: RegExp[]): Promise<void> {
  const names = async () => (await page.locator('.scroll tbody th').allInnerTexts()).map(name => name.trim()).sort()
  return expect.poll(names, TIMEOUT).toEqual(patterns.map(pattern => expect.stringMatching(pattern)))
}

describe.each(['service', 'command'])('the inspector in the %s', host => {
  const open = ({ wal, location }: { wal: Wal<string>; location: string }, view: string) =>
    host === 'service' ? inspect(wal, view) : inspectFromOutside(location, view)

  it.each(Object.entries({ files, jetStream }))('explains a corrected total and a failure on %s', async (_, create) => {
    const log = await create()
    const write = (id: string, revision: number, day: string, cents: number) =>
      pipeline([JSON.stringify({ id, revision, day, cents })], log.wal.writable(IDS))
    await write('pay-120', 1, '01-02', 220)
    await write(MARKUP, 1, '01-02', 5)
    await write('pay-120', 2, '01-02', 777)
    await expect(log.wal.consumer('audit').run(() => Promise.reject({ status: 422 }))).rejects.toBeDefined()
    await open(log, 'entries')
    await enter('search', '01-02')
    await expectText(row(1)).toContain('replaced by 3')
    await expectText(row(3)).toContain('current version')
    await expectText('replaced-payload').toContain('cents: 220')
    await write('pay-120', 3, '01-04', 777)
    await expectText(row(3)).toContain('replaced by 4')
    await expectText('successor-payload').toContain('01-04')
    await expectText(row(2)).not.toMatch(/replaced|current/)
    expect(await page.locator('main').innerText()).not.toContain('walrus:replaces')

    await openView('consumers')
    await expectText('error-audit').toContain('status: 422')
    await openView('keys')
    await expectRows(/^<img src=x/, /^pay-120$/)
    await openView('entries')
    await expectText('range').toMatch(/^3 matches/)
    await page.getByRole('link', { name: 'Show all versions' }).click()
    await expectText(row(4)).toContain('current version')
    await enter('filter', 'replacesIndex == 3')
    await expectText('range').toMatch(/^1 match,/)
    await enter('key', 'pay-1')
    await expectText(page.locator('.list .empty')).toBe('No matches.')
    await expectText('unknown-key').toContain('exactly')
  })

  it('gives each reader one row, and blames only those that keep the log full', async () => {
    const holdForConsumers = ['api', 'audit', 'total']
    const log = await files({ segmentMaxBytes: 128 << 10, retention: { maxBytes: 1 << 20, holdForConsumers } })
    const { wal, location } = log
    await wal.append('first')
    void wal.consumer('api').run(() => undefined)
    await expect(wal.consumer('audit').run(() => Promise.reject(new Error(MARKUP)))).rejects.toThrow()
    scanLog(wal, 'total', COUNT)
    await snapshotStore(`${location}/snapshots/engine`).save(wal, 1, {})
    const { directory, remove } = scratch()
    onTestFinished(remove)
    const follower = await followWal(location, { encoding: text() })
    await firstValueFrom(scanLog(follower, 'takings', { ...COUNT, directory }))
    await follower.close()

    await open(log, 'consumers')
    await expectRows(/^api$/, /^audit$/, /^snapshots\/engine /, /^takings/, /^total view$|^view 'total'$/)
    await expectText('error-audit').toContain(MARKUP)
    expect(await page.getByRole('button', { name: /^Seek / }).count()).toBe(2)
    await openView('disk')
    await expectRows(/'api'$/, /'audit'$/, /^snapshot store.*'$/, /^view 'takings'.*\)$/, /^view 'total'$/)

    const paused = once(wal, 'pause')
    const append = () => wal.append('x'.repeat(16 << 10)).catch(() => undefined)
    while (wal.status === 'open') await Promise.race([append(), paused])
    await expectText('next-step').toContain('restart the service')
    await expectRows(/'api'$/, /'audit'.*full$/, /^snapshot.*full$/, /'takings'.*full$/, /^view 'total'.*full$/)
    await expectText('hold-snapshots/engine').toContain('out of the log')
    await page.getByTestId('hold-audit').getByRole('link', { name: 'Show its error' }).click()
    await page.locator('main.consumers').waitFor()
  })

  it('fits every screen into a phone, and shows the details of a large entry when its row is pressed', async () => {
    const log = await files()
    await log.wal.append('x'.repeat(1_200_000), { key: 'large' })
    await log.wal.consumer('mailer').checkpoint(await log.wal.append('small'))
    await open(log, 'verify')
    await page.setViewportSize({ width: 375, height: 700 })
    await click('Verify')
    const screens = {
      verify: '2 intact entries',
      overview: 'Last index\n2',
      keys: 'large',
      consumers: 'mailer',
      segments: '1 segment',
      disk: "consumer 'mailer'",
      entries: 'small',
    }
    for (const [view, expected] of Object.entries(screens)) {
      await openView(view)
      await expectText(page.locator(`main.${view}`)).toContain(expected)
      expect(await page.evaluate(() => document.documentElement.scrollWidth), view).toBeLessThanOrEqual(375)
    }
    await row(1).locator('td').first().click()
    await expectText('selected').toBe('Entry 1')
    const { y, height } = (await page.locator('.details').boundingBox())!
    expect(Math.floor(y + height)).toBeLessThanOrEqual(700)
    expect(await page.evaluate(() => document.documentElement.scrollHeight)).toBeLessThan(1400)
    const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor)
    const light = await background()
    await page.getByLabel('Theme').selectOption('Dark')
    expect(await background()).not.toBe(light)
  })
})
