import { expect, it } from 'vitest'
import { project } from '../../../src/index.js'
import { walrus } from '../../helpers/cli/in-process.js'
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

it('says that it has deleted a consumer, and no longer lists it while the service has its handle', async () => {
  const wal = await createLog()
  await wal.consumer('mailer').checkpoint(120)
  await inspect(wal, 'disk')
  await click('Delete mailer')
  await click('Continue')
  await click('Confirm deletion')
  await expectText('confirmation').toBe('mailer was deleted.')
  await page.getByTestId('hold-mailer').waitFor({ state: 'detached' })
  await openView('consumers')
  await expectText(page.locator('main')).toBe('This log has no consumers.')
})

it('calls a projection a view, and says what its deletion costs', async () => {
  const wal = await createLog()
  const position = await wal.entryId(300)
  void project(wal, 'totals', { readPosition: () => position, apply: () => true }).catch(() => undefined)
  await expect.poll(() => wal.consumers()).toMatchObject([{ checkpointIndex: 300 }])
  await wal.close()
  await inspectFromOutside(wal.directory, 'disk')
  await expectText('hold-totals').toContain("view 'totals'")
  await click('Delete totals')
  await expectText(page.getByRole('dialog')).toContain('without a backup')
})

it('counts only the unfinished entries of a consumer with concurrency', async () => {
  const accepted: number[] = []
  const { wal } = await startService(await closedLog(), { onError: 'retry', concurrency: 4 }, accepted)
  // Entry 137 fails, and the three later entries of its key wait for it.
  await expect.poll(() => accepted.length).toBe(296)
  await wal.close()
  await inspectFromOutside(wal.directory, 'disk')
  await click('Delete mailer')
  await click('Continue')
  await expectText('effect').toContain('with 4 entries unprocessed')
  expect((await walrus(`consumers delete ${wal.directory} mailer --dry-run`)).err).toContain('with 4 entries')
})
