import { once } from 'node:events'
import { firstValueFrom } from 'rxjs'
import { expect, it, onTestFinished } from 'vitest'
import { followWal, openWal, text } from '../../../src/index.js'
import { scanLog } from '../../../src/rxjs.js'
import { scratch } from '../../helpers/inspector.js'
import {
  click,
  closedLog,
  createLog,
  expectText,
  inspect,
  inspectFromOutside,
  openView,
  page,
  startService,
} from './browser.js'

async function previewSeek(to: string): Promise<void> {
  await click('Seek mailer')
  await page.fill('dialog input', to)
  await click('Continue')
  await page.getByTestId('effect').waitFor()
}

async function moveMailer(directory: string, to: number): Promise<void> {
  const wal = await openWal(directory, { encoding: { ...text(), name: 'json' } })
  await wal.consumer('mailer').seek(to)
  await wal.close()
}

it('refuses a seek whose checkpoint has moved since the summary, and confirms one until it moves again', async () => {
  const directory = await closedLog()
  await moveMailer(directory, 130)
  await inspectFromOutside(directory)
  await previewSeek('140')
  await expectText('effect').toBe('10 entries (130 to 139) will be skipped.')
  await moveMailer(directory, 10)
  await expectText(page.locator('[data-label=Checkpoint]')).toBe('9')
  await expectText('writer').toContain('closed')
  await click('Confirm seek')
  await expectText(page.getByRole('dialog')).toContain("nothing was changed. The next entry of 'mailer' is now 10")
  await click('Continue')
  await expectText('effect').toBe('130 entries (10 to 139) will be skipped.')
  await click('Confirm seek')
  await expectText(page.locator('[data-label=Checkpoint]')).toBe('139')
  await expectText('confirmation').toContain('resumes at entry 140')
  await moveMailer(directory, 200)
  await page.getByTestId('confirmation').waitFor({ state: 'detached' })
})

it('seeks to the end that the summary showed, although the log has grown', async () => {
  const wal = await createLog()
  await wal.consumer('mailer').checkpoint(290)
  await inspect(wal, 'consumers')
  await previewSeek('end')
  await wal.appendBatch(['1', '2'])
  await click('Confirm seek')
  await expectText('confirmation').toContain('10 entries (291 to 300) were skipped')
  expect(wal.consumers()[0]!.checkpointIndex).toBe(300)
})

it('offers to skip the failing entry only while it is the next one', async () => {
  const { wal, ended } = await startService(await closedLog(), { chunkMaxEntries: 1 })
  await ended
  await inspect(wal, 'consumers')
  await expectText('error-mailer').toContain('Skip entry 137')
  await previewSeek('130')
  await click('Confirm seek')
  await expectText('error-mailer').toContain('It resumes at entry 130')
  expect(await page.getByRole('button', { name: /^Skip/ }).count()).toBe(0)
  await expectText(page.locator(':focus')).toContain('resumes at entry 130')
  // This run ends at the checkpoint of the seek.
  await expect(wal.consumer('mailer').run(() => Promise.reject(new Error('again')))).rejects.toThrow()
  await page.getByTestId('confirmation').waitFor({ state: 'detached' })
})

it('gives advice that works in an embedded page', async () => {
  const { wal, ended } = await startService(await closedLog())
  await ended
  await inspect(wal, 'consumers', false)
  await expectText('read-only').toContain('allowChanges: true')
  await expectText('error-mailer').toContain('in one call')
  expect(await page.locator('main').innerText()).not.toMatch(/--allow-changes|the service|press/)
  await inspect(wal, 'consumers')
  await expectText('error-mailer').toContain('run the consumer again')
})

it('keeps the refusal of a stale confirmation when the writer closes', async () => {
  const directory = await closedLog()
  await moveMailer(directory, 130)
  await inspectFromOutside(directory)
  await previewSeek('140')
  await moveMailer(directory, 10)
  await click('Confirm seek')
  await expectText(page.getByRole('dialog')).toContain('nothing was changed')

  const wal = await openWal(directory, { encoding: { ...text(), name: 'json' } })
  await expectText('writer')
    .toContain('open')
    .finally(() => wal.close())
  await expectText('writer').toContain('closed')
  await page.waitForResponse(/api\/state/)
  expect(await page.getByRole('dialog').innerText()).toContain('nothing was changed')
})

it('ignores a scroll event of the entries that arrives after another screen has opened', async () => {
  await inspect(await createLog(), 'entries')
  const list = await page.waitForSelector('.list')
  await openView('consumers')
  await page.locator('[role=grid][aria-label=Entries]').waitFor({ state: 'detached' })
  const errors: Error[] = []
  page.on('pageerror', error => errors.push(error))
  await list.evaluate(element => element.dispatchEvent(new Event('scroll')))
  await page.waitForResponse(/api\/state/)
  expect(errors).toEqual([])
})

it('says that a change may have been applied if its answer is lost', async () => {
  const directory = await closedLog()
  await moveMailer(directory, 130)
  await inspectFromOutside(directory)
  await previewSeek('140')
  await page.route(/api\/seek/, route => route.fetch().then(() => route.abort()))
  await click('Confirm seek')
  await expectText(page.locator('[data-label=Checkpoint]')).toBe('139')
  await expectText(page.getByRole('dialog')).toContain('may have been applied')
})

it('gives a consumer with concurrency a next step, while it runs and afterwards', async () => {
  const directory = await closedLog()
  const { wal } = await startService(directory, { onError: 'retry', concurrency: 4 })
  await inspectFromOutside(directory)
  await expectText('error-mailer').toMatch(/onError return 'skip'.*137/)
  await wal.close()
  await expectText('state-mailer').toBe('idle')
  await expectText('error-mailer').toMatch(/onError return 'skip'.*137/)
})

it('stops asking to stop the service once it has stopped', async () => {
  const directory = await closedLog()
  const { wal, ended } = await startService(directory)
  await ended
  await inspectFromOutside(directory)
  await click('Find the entry')
  await expectText(page.getByRole('alert')).toContain('Stop the service')
  await wal.close()
  await page.getByRole('alert').waitFor({ state: 'detached' })
})

it('accepts an index with separators, and keeps the focus in the dialog', async () => {
  const wal = await createLog()
  await wal.appendBatch(Array(1000).fill('{}'))
  await wal.consumer('mailer').checkpoint(1232)
  await inspect(wal, 'consumers')
  await click('Seek mailer')
  await page.fill('dialog input', '1,234')
  for (const key of ['Tab', 'Enter']) await page.keyboard.press(key)
  await expectText(page.locator('dialog :focus')).toBe('Entry 1,233 will be skipped.')
  for (const key of ['Tab', 'Enter']) await page.keyboard.press(key)
  await expectText('confirmation').toContain('resumes at entry 1,234')
})

it('shows a shortened error with an ellipsis, and beside its buttons on a phone', async () => {
  const wal = await createLog()
  const failing = () => Promise.reject(new Error('x'.repeat(600)))
  await expect(wal.consumer('mailer').run(failing, { chunkMaxEntries: 1 })).rejects.toThrow()
  await wal.close()
  await inspectFromOutside(wal.directory)
  await page.setViewportSize({ width: 360, height: 640 })
  await expectText(page.locator('.message')).toMatch(/x…$/)
  for (const element of await page.locator('.message, main button').all()) {
    const { x, width } = (await element.boundingBox())!
    expect(x + width).toBeLessThanOrEqual(360)
  }
})

it.each(['service', 'command'])(
  'says what frees a log that a listed view and a consumer hold, in the %s',
  async host => {
    const { directory, remove } = scratch()
    const retention = { maxBytes: 1 << 18, holdForConsumers: ['report', 'billing'] }
    const wal = await openWal(`${directory}/log`, { encoding: text(), retention })
    onTestFinished(() => wal.close().finally(remove))
    await wal.consumer('api').checkpoint(await wal.append('first'))
    await expect(wal.consumer('billing').run(() => Promise.reject(new Error('refused')))).rejects.toThrow()
    const follower = await followWal(wal.directory, { encoding: text() })
    const view = { initial: () => 0, evolve: () => 0, revision: 1, directory: `${directory}/report` }
    await firstValueFrom(scanLog(follower, 'report', view))
    await follower.close()
    const mark = wal.consumers().find(({ holdKind }) => holdKind)!.name

    await (host === 'service' ? inspect(wal, 'consumers') : inspectFromOutside(wal.directory))
    await expectText(page.locator('.stacking tbody th').first()).toContain('billing')
    await openView('disk')
    await expectText(`hold-${mark}`).not.toContain('deleteConsumer')
    const paused = once(wal, 'pause')
    const append = () => wal.append('x'.repeat(8192)).catch(() => undefined)
    while (wal.status === 'open') await Promise.race([append(), paused])
    await expectText(`hold-${mark}`).toContain('deleteConsumer')
    await expectText('hold-billing').toContain('restart')
    await expectText('next-step').not.toContain('by themselves')
    await expectText('limit-note').toContain('index files')

    await wal.consumer('billing').seek(2)
    if (host === 'command') await wal.close()
    await expectText('writer').toContain(wal.status)
    await click(`Delete ${mark}`)
    await click('Continue')
    await expectText('effect').toMatch(/frees nothing.*'report'.*holdForConsumers/)
    await click('Confirm deletion')
    await expectText('hold-report').toContain('keeps the log full')
    await expectText('confirmation').toContain('holdForConsumers')
    await openView('overview')
    await expectText(page.locator('main.overview')).toContain('has skipped the entry')
  },
)
