// Regenerates the screenshots in docs/pictures. With a directory argument, it also saves every other view there.
// Needs Chromium, pngquant and zopflipng.
import { execFileSync } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { createServer } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { chromium } from 'playwright-core'
import { json, openWal } from 'walrus-wal'
import { inspectorFor } from 'walrus-wal/inspector'

const pictures = fileURLToPath(new URL('../../docs/pictures', import.meta.url))
const reviewDirectory = process.argv[2]
const PUBLISHED = ['overview', 'entries', 'keys', 'consumers']
const CHART_SECONDS = 30
const EVENTS = ['OrderPlaced', 'PaymentCaptured', 'OrderPacked', 'OrderShipped']
const CUSTOMERS = ['Ann Bell', 'Ben Lee', 'Cleo Marsh', 'Dov Katz', 'Eva Novak', 'Femi Ade', 'Gus Ortiz']

const scratch = mkdtempSync(join(tmpdir(), 'walrus-pictures-'))
const directory = join(scratch, 'orders')
const retention = { maxBytes: 64 << 20 }
const wal = await openWal(directory, { encoding: json(), segmentMaxBytes: 128 << 10, retention })
for (let batch = 0; batch < 40; batch++) await appendOrders(300)
const inspector = inspectorFor(wal, { allowChanges: true })
const server = createServer(inspector)
await new Promise(resolve => server.listen(0, '127.0.0.1', resolve))
const origin = `http://127.0.0.1:${server.address().port}`
const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM ?? '/usr/bin/chromium',
  args: ['--no-sandbox', '--disable-gpu'],
})
try {
  const page = await browser.newPage({ viewport: { width: 1320, height: 760 } })
  // Show a realistic path instead of the temporary directory.
  await page.route('**/api/state*', async route => {
    const response = await route.fetch()
    await route.fulfill({ response, body: (await response.text()).replaceAll(directory, '/srv/orders') })
  })
  await page.goto(`${origin}/?token=${inspector.token}`)
  await capture(page, 'idle', 'overview')
  await runWorkload()
  await capture(page, 'overview')
  const columns = 'column=data.type&column=data.customer.name&column=data.total'
  await capture(page, 'entries', `entries?filter=data.total > 100&${columns}&index=11000`)
  await capture(page, 'keys', 'keys?prefix=order-39')
  await failConsumer()
  for (const view of ['consumers', 'segments', 'disk', 'verify']) await capture(page, view)
  await captureDeletions(page)
  await page.emulateMedia({ colorScheme: 'dark' })
  await capture(page, 'dark', 'entries')
  await page.setViewportSize({ width: 360, height: 760 })
  await capture(page, 'narrow', 'entries')
  for (const view of ['keys', 'consumers', 'disk']) await capture(page, `narrow-${view}`, view)
  await page.unrouteAll({ behavior: 'ignoreErrors' })
} finally {
  await browser.close()
  server.close()
  inspector.close()
  await wal.close()
  rmSync(scratch, { recursive: true })
}

async function capture(page, name, route = name) {
  const target = PUBLISHED.includes(name) ? pictures : reviewDirectory
  if (target === undefined) return
  await page.goto(`${origin}/#${route}`)
  await sleep(name === 'overview' ? 0 : 1500)
  await page.locator('progress, .row td[colspan]:text-is("…"), .empty').first().waitFor({ state: 'detached' })
  const path = join(target, `inspector-${name}.png`)
  await page.screenshot({ path, fullPage: true })
  // The pictures are part of the package. With 32 colors, they take less than a third of the space.
  execFileSync('pngquant', ['--force', '--strip', '--nofs', '--ext', '.png', '32', path])
  execFileSync('zopflipng', ['-y', '--filters=0', path, path])
}

async function captureDeletions(page) {
  if (reviewDirectory === undefined) return
  await wal.deleteKey((await wal.get(wal.lastIndex - 4)).key, { type: 'Erased' })
  await wal.compact({ upTo: wal.lastIndex, compress: true })
  const { key, index } = await wal.get(wal.lastIndex - 4)
  await wal.deleteKey(key, { type: 'Erased' })
  await sleep(1500)
  await page.goto(`${origin}/#entries?index=${index}`)
  await page.getByTestId('deleted').waitFor()
  await page.screenshot({ path: join(reviewDirectory, 'inspector-deletions.png') })
  await capture(page, 'compressed', 'segments')
}

/** Interleaves the events of three orders at a time. */
function appendOrders(count) {
  const first = wal.lastIndex
  const appends = Array.from({ length: count }, (_, i) => {
    const n = first + i
    const id = 1000 + Math.floor(n / 12) * 3 + (n % 3)
    const data = {
      type: EVENTS[Math.floor(n / 3) % 4],
      customer: { name: CUSTOMERS[id % 7], city: 'Bern' },
      total: (1500 + ((id * 7919) % 30_000)) / 100,
      currency: 'CHF',
      items: [{ sku: `SKU-${id % 97}`, quantity: 1 + (id % 3) }],
    }
    const timestamp = Date.now() - Math.max(0, 12_000 - n) * 1371
    return wal.append(data, { key: `order-${id}`, timestamp, headers: { source: 'checkout' } })
  })
  return Promise.all(appends)
}

/** Appends at a varying rate, with one slow and one fast consumer. */
async function runWorkload() {
  for (const [name, delayMs] of [
    ['billing', 800],
    ['projector', 60],
  ]) {
    const consumer = wal.consumer(name)
    await consumer.checkpoint(wal.lastIndex)
    consumer.run(() => sleep(delayMs), { chunkMaxEntries: 150 }).catch(console.error)
  }
  for (let tick = 0; tick < CHART_SECONDS * 10; tick++)
    await Promise.all([appendOrders(20 + Math.round(12 * Math.sin(tick / 25))), sleep(100)])
}

async function failConsumer() {
  const mailer = wal.consumer('mailer')
  await mailer.checkpoint(wal.lastIndex - 214)
  await Promise.allSettled([
    mailer.run(() => Promise.reject(new Error('550 mailbox unavailable')), { chunkMaxEntries: 1 }),
  ])
}
