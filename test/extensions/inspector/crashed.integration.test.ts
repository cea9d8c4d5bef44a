// An operator mends a log whose service has crashed, and restarts the inspector after each step.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { expect, it, onTestFinished } from 'vitest'
import { openWal } from '../../../src/index.js'
import { Mount } from '../../helpers/kernel/fixtures.js'
import { click, closedLog, expectText, inspectFromOutside, openView, page } from './browser.js'

/** Returns the function that kills the service. */
function runService(program: string): () => Promise<unknown> {
  const source = `import { openWal, text } from 'walrus-wal'; setInterval(() => {}, 1000); ${program}`
  const child = spawn(process.execPath, ['--input-type=module', '-e', source], { stdio: 'ignore' })
  const exited = once(child, 'exit')
  const kill = () => Promise.all([child.kill('SIGKILL'), exited])
  onTestFinished(async () => void (await kill()))
  return kill
}

it('shows each step truly while a full disk is freed after a crash', async () => {
  const disk = Mount.memory('8m')
  onTestFinished(() => disk.remove())
  const directory = `${disk.path}/log`
  const options = { segmentMaxBytes: 128 << 10, retention: { maxAgeMs: 86_400_000, holdForConsumers: ['mailer'] } }
  await (await openWal(directory, options)).close()
  const kill = runService(`
    const wal = await openWal(${JSON.stringify(directory)}, ${JSON.stringify(options)})
    for (;;) {
      const index = await wal.append(Buffer.alloc(16 << 10)).catch(() => new Promise(() => {}))
      if (index === 300) await wal.consumer('mailer').checkpoint(index)
    }`)
  await inspectFromOutside(directory, 'disk')
  await expectText('forecast').toContain('The log is full')
  await kill()

  await inspectFromOutside(directory, 'disk')
  await expectText('forecast').toContain('The disk has only')
  await expectText('hold-mailer').not.toContain('keeps the log full')
  await click('Delete old segments…')
  await page.fill('dialog input', '0')
  await click('Continue')
  await click('Confirm deletion')
  await expectText('confirmation').toMatch(/^Deleted \d+ segments .* The log now starts at entry/)
  await expectText('forecast').toContain('No service is writing')

  await inspectFromOutside(directory, 'disk')
  await expectText('writer').toBe('Writer: crashed')
  await expectText('Last reported full').toMatch(/^\d{4}-/)
  await expectText('hold-mailer').toContain('301')
  expect(await page.locator('main').innerText()).not.toMatch(/keeps the log full|maxBytes/)
  await openView('overview')
  await expectText(page.getByRole('alert')).toBe('The writer exited without closing the log.')

  const wal = await openWal(directory, options)
  await wal.append(Buffer.alloc(16 << 10))
  await wal.close()
  await expectText('health').toBe('No problem recorded')
})

it('keeps the crash and the error of one consumer when another is changed', async () => {
  const directory = await closedLog()
  const kill = runService(`
    const wal = await openWal(${JSON.stringify(directory)}, { encoding: { ...text(), name: 'json' } })
    for (const name of ['billing', 'mailer'])
      wal.consumer(name).run(() => Promise.reject(new Error(name + ' is down')), { onError: 'retry' })`)
  await inspectFromOutside(directory)
  for (const name of ['billing', 'mailer']) await expectText(`error-${name}`).toContain(`${name} is down`)
  await kill()
  await expectText('writer').toBe('Writer: crashed')
  await page.getByTestId('error-mailer').getByRole('button', { name: 'Find the entry' }).click()
  await expectText('error-mailer').toContain('one at a time')

  await inspectFromOutside(directory)
  await expectText('error-billing').toContain('billing is down')
  await expectText('health').toBe('Unhealthy')
  await expectText('writer').toBe('Writer: crashed')
  await openView('overview')
  await expectText('Shutdown').toBe('unclean')
})
