import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { statfsSync } from 'node:fs'
import { expect, it, onTestFinished } from 'vitest'
import { openWal, type Wal, type WalOptions } from '../../../src/index.js'
import { scratch } from '../../helpers/inspector.js'
import { openWriter, startServer, uniqueName } from '../../helpers/jetstream/logs.js'
import { Mount } from '../../helpers/kernel/fixtures.js'
import {
  click,
  closedLog,
  createLog,
  enter,
  expectText,
  inspect,
  inspectFromOutside,
  openView,
  page,
  row,
} from './browser.js'

const ENTRY = Buffer.alloc(16 << 10)
const segmentMaxBytes = 128 << 10
const capped = (holdForConsumers: string[]) => ({ segmentMaxBytes, retention: { maxBytes: 1 << 20, holdForConsumers } })

function logDirectory(): string {
  const { directory, remove } = scratch()
  onTestFinished(remove)
  return directory
}

/** Appends until the log pauses. The consumer `mailer` stays at its first entry. */
async function fullLog(directory: string, options: WalOptions): Promise<Wal<Buffer>> {
  const wal = await openWal(directory, options)
  onTestFinished(() => wal.close())
  await wal.consumer('mailer').checkpoint(await wal.append(ENTRY))
  const paused = once(wal, 'pause')
  while (wal.status === 'open') await Promise.race([wal.append(ENTRY).catch(() => undefined), paused])
  return wal
}

async function confirm(button: string, summary: string | RegExp): Promise<void> {
  await click(button)
  await click('Continue')
  await expectText('effect').toMatch(summary)
  await click('Confirm deletion')
  await page.getByRole('dialog').waitFor({ state: 'detached' })
}

async function expectRoom(directory: string, options: WalOptions): Promise<void> {
  const wal = await openWal(directory, options)
  for (let n = 0; n < 20; n++) await wal.append(ENTRY)
  await wal.close()
}

it('frees a capped log whose service has closed it, one hold after the other', async () => {
  const directory = logDirectory()
  const wal = await fullLog(directory, capped(['mailer', 'audit']))
  await inspectFromOutside(directory, 'disk')
  await expectText('forecast').toContain('The log is full.')
  await wal.close()
  await expectText('forecast').toContain('was at retention.maxBytes when its service stopped')
  await expectText('health').toBe('Unhealthy')
  await expectText('next-step').toContain("held by listed name 'audit' and consumer 'mailer'")
  await openView('consumers')
  await expectText('state-audit').toBe('no checkpoint')

  await openView('disk')
  await confirm('Delete audit', /^audit will be deleted with \d+ entries unprocessed. It then no longer holds/)
  await expectText('next-step').toContain("held by consumer 'mailer', so")
  await confirm('Delete mailer', 'the entries from 2 on, including any that are appended after this summary')
  await expectText('health').toBe('No problem recorded')
  await expectText('confirmation').toContain('mailer')
  await expectRoom(directory, capped([]))
  await (await openWal(directory, capped(['mailer']))).close()
  await page.getByTestId('confirmation').waitFor({ state: 'detached' })
})

it.each([
  ['a timer', 'setInterval(append, 1)'],
  ['an awaited append', 'for (;;) await append()'],
  ['a handler that exits', 'for (;;) await append().catch(error => (console.error(error), process.exit(1)))'],
])('explains a service that has crashed with WAL_NO_SPACE in %s', async (_, work) => {
  const directory = logDirectory()
  const service = `import { openWal } from 'walrus-wal'
    const wal = await openWal(${JSON.stringify(directory)}, ${JSON.stringify(capped(['audit']))})
    const append = () => wal.append(Buffer.alloc(${ENTRY.length}))
    ${work}`
  const child = spawn(process.execPath, ['--input-type=module', '-e', service])
  onTestFinished(() => void child.kill())
  const [errors] = await Promise.all([child.stderr.toArray(), once(child, 'exit')])
  expect(errors.join('')).toContain('WAL_NO_SPACE')

  await inspectFromOutside(directory, 'overview')
  await expectText(page.getByRole('alert').first()).toContain('exited without closing')
  await page.getByRole('link', { name: 'Show what frees the log' }).click()
  await expectText('hold-audit').toContain('keeps the log full')
  await confirm('Delete audit', 'the entries from 1 on')
  await expectRoom(directory, capped([]))
})

it('frees a disk that is really full', async () => {
  const disk = Mount.memory('4m')
  onTestFinished(() => disk.remove())
  const directory = `${disk.path}/log`
  await (await fullLog(directory, { segmentMaxBytes })).close()
  disk.fill()
  expect(statfsSync(disk.path).bavail).toBe(0)

  await inspectFromOutside(directory, 'disk')
  await expectText('forecast').toContain('The disk has only')
  await expectText('next-step').toContain("held by consumer 'mailer'")
  await click('Delete old segments…')
  await click('Continue')
  await expectText('effect').toBe('No segment can be deleted. The rest is held for mailer.')
  await click('Cancel')
  await confirm('Delete mailer', 'the entries from 2 on')
  await confirm('Delete old segments…', /^\d+ segments .* will be deleted/)
  await expectText('forecast').toContain('No service is writing')
  await expectRoom(directory, { segmentMaxBytes })
})

it('refuses to delete a consumer that has moved since the summary', async () => {
  const wal = await createLog()
  await wal.consumer('mailer').checkpoint(300)
  await inspect(wal, 'disk')
  await click('Delete mailer')
  await click('Continue')
  await expectText('effect').toContain('0 entries unprocessed')
  await wal.consumer('mailer').seek(10)
  await click('Confirm deletion')
  await expectText(page.getByRole('dialog')).toContain('nothing was changed')
  expect(wal.consumers()).toMatchObject([{ name: 'mailer', checkpointIndex: 9 }])
})

it('forecasts only while it knows the retention of a log that is being written', async () => {
  const directory = await closedLog()
  await inspectFromOutside(directory, 'disk')
  await expectText('forecast').toBe('No service is writing, so there is no forecast.')
  const encoding = { name: 'json', encode: (bytes: Buffer) => bytes, decode: () => '' }
  const wal = await openWal(directory, { encoding, retention: { maxBytes: 1 << 20 } })
  onTestFinished(() => wal.close())
  await expectText('forecast').toContain('only the service knows')
  await page.goto('about:blank')
  await inspect(wal as never, 'disk')
  await expectText('Retention').toMatch(/^at most 1(\.0)? MiB$/)
})

it('shows the same retention hold in the service and in the command', async () => {
  const directory = logDirectory()
  const wal = await fullLog(directory, capped(['mailer']))
  await inspect(wal as never, 'consumers')
  const embedded = await page.locator('[data-label="Retention hold"]').innerText()
  await inspectFromOutside(directory)
  await expectText(page.locator('[data-label="Retention hold"]')).toBe(embedded)
})

it('searches a full log in JetStream, names its reader, and frees it with a seek', async () => {
  const { server, nc } = await startServer()
  const name = uniqueName()
  const wal = await openWriter(nc, name, { retention: { maxBytes: 1 << 20, holdForConsumers: ['mailer'] } })
  const mailer = wal.consumer('mailer')
  await mailer.checkpoint(await wal.append('processed'))
  await wal.append('ΚΩΣΤΑΣ')
  await mailer.close()
  const paused = once(wal, 'pause')
  const append = () => wal.append('x'.repeat(ENTRY.length))
  while (wal.status === 'open') await Promise.race([append().catch(() => undefined), paused])

  await inspectFromOutside(`nats://127.0.0.1:${server.port}/${name}`, 'entries')
  await enter('search', 'κως')
  await expectText(row(2)).toContain('ΚΩΣΤΑΣ')
  await openView('disk')
  await expectText('forecast').toMatch(/^The log is full.*'mailer'/)
  await wal.close()
  await openView('consumers')
  await click('Seek mailer')
  await page.fill('dialog input', 'end')
  await click('Continue')
  await click('Confirm seek')
  await expectText('confirmation').toContain('were skipped')
  const restarted = await openWriter(nc, name, { retention: { maxBytes: 1 << 20, holdForConsumers: ['mailer'] } })
  for (let n = 0; n < 20; n++) await restarted.append('x'.repeat(ENTRY.length))
  expect(restarted.firstIndex).toBeGreaterThan(1)
})
