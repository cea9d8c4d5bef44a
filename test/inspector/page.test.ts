import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync, writeFileSync } from 'node:fs'
import type { Server } from 'node:http'
import { join } from 'node:path'
import type { Browser, Page } from 'playwright-core'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { json, type Wal } from '../../src/index.js'
import { type Inspector, inspectorFor } from '../../src/inspector-server/index.js'
import { program } from '../cli/shell.js'
import { openLog } from '../helpers/open-log.js'
import { assertBuildIsFresh } from '../helpers/project.js'
import { controlsOf, hasBrowser, launch, watchedPage } from './browser.js'
import { scratch, serve } from './fixture.js'

const WIDE = { width: 1200, height: 800 }
const { directory, remove } = scratch()
let wal: Wal<unknown>
let inspector: Inspector
let server: Server
let address: string
let browser: Browser
let page: Page
let wrong: string[]
let asked: Set<string>

async function fill(wal: Wal<unknown>): Promise<void> {
  for (let segment = 0; segment < 5; segment++) {
    const timestamp = Date.UTC(2026, 0, 1 + segment)
    const data = (n: number) => ({ order: segment * 100 + n + 1, customer: { name: n % 2 ? 'Ann' : 'Ben' }, total: n })
    await wal.appendEntries(Array.from({ length: 100 }, (_, n) => ({ data: data(n), timestamp })))
    if (segment < 4) await wal.rotate()
  }
  await wal.consumer('mailer').checkpoint(450)
}

beforeAll(async () => {
  if (!hasBrowser) return
  wal = await openLog(join(directory, 'orders'), { encoding: json() })
  await fill(wal)
  inspector = inspectorFor(wal, { allowChanges: true })
  const served = await serve(inspector)
  server = served.server
  address = `${served.url}?token=${inspector.token}`
  browser = await launch()
  ;({ page, wrong, asked } = await watchedPage(browser, WIDE))
  await page.goto(address)
})
afterAll(async () => {
  if (!hasBrowser) return
  await browser.close()
  inspector.close()
  server.closeAllConnections()
  server.close()
  await wal.close()
  remove()
})

const view = (name: string) => page.click(`nav a[href="#${name}"]`)
const shown = (id: string) => page.getByTestId(id).first()
const told = (id: string) => shown(id).innerText()

describe.skipIf(!hasBrowser)('the inspector in a browser', () => {
  it('takes the token out of the address, and shows where the log stands, live', async () => {
    await shown('figure-last').waitFor()
    expect(page.url()).not.toContain('token')
    expect(await told('figure-last')).toBe('500')
    await wal.append({ order: 501 })
    await expect.poll(() => told('figure-last'), { timeout: 20_000 }).toBe('501')
    expect(await told('status')).toBe('open')
    await expect.poll(() => page.locator('canvas').count(), { timeout: 20_000 }).toBe(4)
    await page.reload()
    await shown('figure-last').waitFor()
  })

  it('draws segments as a map, with what the chosen one is', async () => {
    await view('segments')
    const cells = page.locator('.cell')
    expect(await cells.count()).toBe(5)
    await cells.nth(1).click()
    expect(await told('segment')).toMatch(
      /segment\s+2, sealed[\s\S]*entries\s+100, 101 to 200[\s\S]*epoch\s+begins in 1/,
    )
    await page.keyboard.press('ArrowRight')
    await page.keyboard.press('Enter')
    expect(await told('segment')).toMatch(/segment\s+3, sealed/)
    await page.getByText('Show its entries').click()
    await expect.poll(() => told('entry'), { timeout: 20_000 }).toMatch(/index\s+201/)
  })

  it('lists entries: live, by index, by time, by the keyboard, in JSON', async () => {
    await view('entries')
    await page.getByLabel('live').check()
    await wal.append({ order: 502, customer: { name: 'Cleo' }, nested: { deep: [1, { deeper: true }] } })
    await expect.poll(() => told('entry'), { timeout: 20_000 }).toMatch(/index\s+502/)
    await page.getByText('deep:', { exact: true }).waitFor()
    await page.getByText('Show as text').click()
    expect(await told('text')).toContain('"deeper":true')
    await page.getByText('Show as a tree').click()
    const jump = page.getByLabel('Jump to an index or a time')
    await jump.fill('17')
    await jump.press('Enter')
    await expect.poll(() => told('entry'), { timeout: 20_000 }).toMatch(/index\s+17\n/)
    await jump.fill('2026-01-03T00:00Z')
    await page.getByRole('button', { name: 'Jump' }).click()
    await expect.poll(() => told('entry'), { timeout: 20_000 }).toMatch(/index\s+201\n/)
    await page.locator('.list').focus()
    await page.keyboard.press('ArrowDown')
    await expect.poll(() => told('entry')).toMatch(/index\s+202\n/)
    await page.keyboard.press('Home')
    await expect.poll(() => told('entry')).toMatch(/index\s+1\n/)
    await page.locator('.row').nth(2).click()
    await expect.poll(() => told('entry')).toMatch(/index\s+3\n/)
    await jump.fill('soon')
    await jump.press('Enter')
    await page.getByText('has to be an index, or a time').waitFor()
  })

  it('filters entries, those to come too', async () => {
    await page.keyboard.press('Escape')
    await page.locator('.list').focus()
    await page.keyboard.press('/')
    await page.waitForFunction(() => document.activeElement?.id === 'filter')
    await page.keyboard.type('data.customer.name == "Cleo"')
    await page.keyboard.press('Enter')
    await expect.poll(() => told('range'), { timeout: 20_000 }).toMatch(/^1 found; looked at 1 to 502$/)
    await wal.append({ customer: { name: 'Cleo' }, order: 503 })
    await expect.poll(() => told('range'), { timeout: 20_000 }).toMatch(/^2 found/)
    await page.locator('.row').nth(1).click()
    await expect.poll(() => told('entry'), { timeout: 20_000 }).toMatch(/index\s+503/)
    await page.getByRole('button', { name: 'Clear' }).click()
    await expect.poll(() => told('range'), { timeout: 20_000 }).toMatch(/^503 entries/)
  })

  it('seeks a consumer, having asked twice', async () => {
    await view('consumers')
    await expect.poll(() => told('lag-mailer'), { timeout: 20_000 }).toBe('53')
    const open = () => page.getByRole('button', { name: 'Seek mailer' }).click()
    await open()
    await page.getByRole('button', { name: 'Cancel' }).click()
    await open()
    await page.locator('dialog input').fill('101')
    await page.getByRole('button', { name: 'Go on' }).click()
    await page.getByText('It gets 350 entries again, 101 to 450.').waitFor()
    expect(wal.consumers()[0]!.checkpointIndex).toBe(450)
    await page.getByRole('button', { name: 'Yes, seek now' }).click()
    await expect.poll(() => told('lag-mailer'), { timeout: 20_000 }).toBe('403')
    expect(wal.consumers()[0]!.checkpointIndex).toBe(100)
  })

  it('tells of the disk, and verifies', async () => {
    await view('disk')
    expect(await told('forecast')).toMatch(/^The disk is full in .* years?, if the log grows on as it does\.$/)
    await view('verify')
    await page.getByRole('button', { name: 'Verify' }).click()
    await expect.poll(() => told('verification'), { timeout: 30_000 }).toMatch(/^Whole: 503 entries/)
  })

  it('has no control in any view that does harm when it is clicked', async () => {
    const clicked = new Set<string>()
    for (const name of ['overview', 'segments', 'entries', 'consumers', 'disk', 'verify']) {
      await view(name)
      await page.waitForTimeout(300)
      for (const control of await controlsOf(page)) {
        await view(name)
        const names = await controlsOf(page)
        await page
          .locator('a[href]:visible, button:not(:disabled):visible, input:visible, summary:visible')
          .nth(names.indexOf(control))
          .click()
        clicked.add(control)
        if (await page.locator('dialog').count()) await page.keyboard.press('Escape')
      }
    }
    expect([...clicked].filter(name => name.startsWith('button')).length).toBeGreaterThan(10)
    expect(wrong).toEqual([])
  })

  it('fits 360 pixels, light and dark', async () => {
    const { page: small, wrong: smallWrong } = await watchedPage(browser, { width: 360, height: 640 })
    await small.goto(address)
    const colors = new Set<string>()
    for (const scheme of ['light', 'dark'] as const) {
      await small.emulateMedia({ colorScheme: scheme })
      for (const name of ['overview', 'segments', 'entries', 'consumers', 'disk', 'verify']) {
        await small.click(`nav a[href="#${name}"]`)
        await small.waitForTimeout(200)
        const { scrollWidth, color } = await small.evaluate(() => ({
          scrollWidth: document.documentElement.scrollWidth,
          color: getComputedStyle(document.body).backgroundColor,
        }))
        expect([name, scrollWidth]).toEqual([name, 360])
        colors.add(color)
      }
    }
    expect(colors.size).toBe(2)
    await small.locator('.theme').click()
    expect(await small.evaluate(() => document.documentElement.dataset['theme'])).toBe('light')
    expect(smallWrong).toEqual([])
    await small.close()
  })

  it('asks nobody but the inspector, and nothing went wrong', () => {
    expect([...asked]).toEqual([new URL(address).origin])
    expect(wrong).toEqual([])
  })
})

describe.skipIf(!hasBrowser)('a log of a million entries', () => {
  it('is shown as a few dozen rows, wherever one jumps, scrolls or pages', async () => {
    const large = await openLog(join(directory, 'large'), { sync: 'never' })
    for (let batch = 0; batch < 20; batch++)
      await large.appendBatch(Array.from({ length: 50_000 }, (_, n) => `entry ${batch * 50_000 + n + 1}`))
    const shown = inspectorFor(large, { token: false })
    const { url, server: own } = await serve(shown)
    const { page, wrong } = await watchedPage(browser, WIDE)
    await page.goto(`${url}#entries/500000`)
    const row = (index: number) => page.locator('.row', { hasText: `entry ${index}` }).first()
    await row(500_000).waitFor()
    for (const [key, index] of [
      ['End', 1_000_000],
      ['PageUp', 999_990],
      ['Home', 1],
    ] as const) {
      await page.locator('.list').focus()
      await page.keyboard.press(key)
      await row(index).waitFor()
      expect(await page.locator('.row').count()).toBeLessThan(60)
    }
    await page.locator('.list').evaluate(list => {
      list.scrollTop = list.scrollHeight * 0.75
    })
    await expect
      .poll(() => page.locator('.row .data').nth(5).innerText(), { timeout: 20_000 })
      .toMatch(/^entry 7[45]\d{4}$/)
    expect(wrong).toEqual([])
    await page.close()
    shown.close()
    own.closeAllConnections()
    own.close()
    await large.close()
  })
})

describe('walrus inspect', () => {
  it('prints an address, shows the log beside its writer, finds damage, and ends when it is interrupted', async () => {
    assertBuildIsFresh()
    const place = join(directory, 'beside')
    const log = await openLog(place, { encoding: json() })
    await fill(log)
    const child = spawn(process.execPath, [program, 'inspect', place])
    const [line] = await once(child.stdout, 'data')
    const url = new URL(String(line).trim())
    expect(url.hostname).toBe('127.0.0.1')
    const headers = { authorization: `Bearer ${url.searchParams.get('token')}`, 'x-walrus-inspector': '1' }
    // biome-ignore lint/suspicious/noExplicitAny: answers are looked at member by member.
    const state = async (): Promise<any> => (await fetch(new URL('api/state', url), { headers })).json()
    expect(await state()).toMatchObject({ isWriter: false, committedIndex: 500, allowChanges: false })
    expect((await state()).consumers).toMatchObject([{ name: 'mailer', checkpointIndex: 450, lagEntries: 50 }])
    const { path } = log.segments()[1]!
    const bytes = readFileSync(path)
    bytes[4200]! ^= 1
    writeFileSync(path, bytes)
    await fetch(new URL('api/verify', url), { method: 'POST', headers })
    await expect.poll(async () => (await state()).verification.kind, { timeout: 30_000 }).toBe('done')
    expect((await state()).segments[1]).toMatchObject({ damage: ['corrupt'] })
    child.kill('SIGINT')
    expect(await once(child, 'exit')).toEqual([130, null])
    await log.close()
  })
})
