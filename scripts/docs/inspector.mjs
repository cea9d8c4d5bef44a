// Takes the pictures of docs/operations/inspector.md: a log that is written meanwhile, looked at in Chromium.
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { createServer } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { chromium } from 'playwright-core'
import { json, openWal } from 'walrus-wal'
import { inspectorFor } from 'walrus-wal/inspector'

const pictures = fileURLToPath(new URL('../../docs/pictures', import.meta.url))
const VIEWS = ['overview', 'segments', 'entries', 'consumers', 'disk', 'verify']
const WIDE = { width: 1100, height: 720 }
const NARROW = { width: 360, height: 640 }
/** So that the plots have something to show. */
const SECONDS = Number(process.env.SECONDS ?? 45)

const scratch = mkdtempSync(join(tmpdir(), 'walrus-pictures-'))
const directory = join(scratch, 'orders')
const retention = { maxBytes: 64 << 20 }
await fill()
const wal = await openWal(directory, { encoding: json(), segmentMaxBytes: 128 << 10, retention })
const stopWork = work()
const inspector = inspectorFor(wal, { allowChanges: true, retention })
const server = createServer(inspector)
await new Promise(resolve => server.listen(0, '127.0.0.1', resolve))
const url = `http://127.0.0.1:${server.address().port}/?token=${inspector.token}`
const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM ?? '/usr/bin/chromium',
  args: ['--no-sandbox'],
})
mkdirSync(pictures, { recursive: true })
try {
  await take()
} finally {
  await browser.close()
  server.closeAllConnections()
  server.close()
  inspector.close()
  stopWork()
  await wal.close()
  rmSync(scratch, { recursive: true })
}

async function take() {
  const page = await browser.newPage({ viewport: WIDE })
  await page.goto(url)
  await sleep(SECONDS * 1000)
  for (const view of VIEWS) await picture(page, view)
  await page.emulateMedia({ colorScheme: 'dark' })
  await picture(page, 'overview', 'dark')
  const small = await browser.newPage({ viewport: NARROW })
  await small.goto(url)
  await picture(small, 'entries', 'narrow')
}

async function picture(page, view, name = view) {
  await page.click(`nav a[href="#${view}"]`)
  await page.evaluate(text => {
    document.querySelector('.path').textContent = text
  }, '/srv/orders')
  if (view === 'verify') {
    await page.getByRole('button', { name: 'Verify' }).click()
    await page.getByText('Whole').waitFor()
  }
  await sleep(900)
  await page.evaluate(from => {
    for (const cell of document.querySelectorAll('td, .path'))
      cell.textContent = cell.textContent.replace(from, '/srv/orders')
  }, directory)
  await page.screenshot({ path: join(pictures, `inspector-${name}.png`) })
}

/** Three openings, so that the map has three epochs. */
async function fill() {
  for (let opening = 0; opening < 3; opening++) {
    const wal = await openWal(directory, { encoding: json(), segmentMaxBytes: 128 << 10 })
    const from = wal.lastIndex
    await wal.appendEntries(
      Array.from({ length: 6000 }, (_, n) => ({ data: order(from + n + 1), headers: { type: 'order' } })),
    )
    for (let n = 0; n < 30; n++) {
      await wal.appendEntries(Array.from({ length: 200 }, (_, i) => ({ data: order(from + 6001 + n * 200 + i) })))
      await wal.rotate()
    }
    await wal.consumer('mailer').checkpoint(wal.lastIndex - 300)
    await wal.consumer('projector').checkpoint(wal.lastIndex)
    await wal.close()
  }
}

function order(number) {
  const names = ['Ann Bell', 'Ben Lee', 'Cleo Marsh', 'Dov Katz']
  return {
    order: number,
    customer: { name: names[number % 4], city: 'Bern' },
    lines: [{ item: number % 17, count: 1 + (number % 3) }],
  }
}

/** Writes in waves, and processes by fits and starts. */
function work() {
  let tick = 0
  const timer = setInterval(() => {
    tick++
    const count = 20 + Math.round(18 * Math.sin(tick / 15))
    for (let n = 0; n < count; n++) void wal.append(order(wal.lastIndex + 1), { headers: { type: 'order' } })
  }, 100)
  const mailer = wal.consumer('mailer')
  void mailer.run(() => sleep(900), { chunkMaxEntries: 150 }).catch(error => console.error(error))
  const projector = wal.consumer('projector')
  void projector.run(() => sleep(60), { chunkMaxEntries: 200 }).catch(error => console.error(error))
  return () => clearInterval(timer)
}
