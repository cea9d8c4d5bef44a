import { firstValueFrom } from 'rxjs'
import { expect, it } from 'vitest'
import { scanLog } from '../../src/rxjs.js'
import { walrus } from '../helpers/cli/in-process.js'
import { openWriter, uniqueName } from '../helpers/jetstream/logs.js'
import { oneServer } from '../helpers/jetstream/one-server.js'

const nats = oneServer()
const urlOf = (name: string) => `nats://127.0.0.1:${nats.server.port}/${name}`
const printed = async (command: string) => JSON.parse((await walrus(command)).out)

it('prints a state of several parts and the producers, beside the writer', async () => {
  const name = uniqueName()
  const wal = await openWriter(nats.nc, name)
  await wal.append('entry', { producer: { id: 'import', sequence: 9 } })
  const text = 'x'.repeat(600_000)
  await firstValueFrom(scanLog(wal, 'all', { revision: 'b', initial: () => new Set(), evolve: () => new Set([text]) }))

  expect(await printed(`state ${urlOf(name)} all`)).toMatchObject({ index: 1, revision: 'b', state: { $set: [text] } })
  expect((await walrus(`state ${urlOf(name)} other`)).err).toContain('These views have one: all.')
  expect(await printed(`producers ${urlOf(name)} --json`)).toEqual([{ id: 'import', sequence: '9' }])
  await wal.append('not fenced')
})

it('isolates and passes a failing entry', async () => {
  const name = uniqueName()
  const failAtThree = (entries: readonly { index: number }[]) => {
    if (entries.some(({ index }) => index === 3)) throw new Error('bad address')
  }
  const runService = async (entries: string[] = []) => {
    await using wal = await openWriter(nats.nc, name)
    if (entries.length > 0) await wal.appendBatch(entries)
    await expect(wal.consumer('mailer').run(failAtThree)).rejects.toThrow('bad address')
  }
  await runService(['a', 'b', 'c', 'd'])
  expect((await walrus(`consumers list ${urlOf(name)}`)).out).toContain('one of the entries 1 to 4')
  expect(await walrus(`consumers isolate ${urlOf(name)} mailer`)).toMatchObject({ status: 0 })
  await runService()
  expect((await walrus(`consumers list ${urlOf(name)}`)).out).toContain('stopped at index 3')
  expect((await walrus(`consumers seek ${urlOf(name)} mailer 4`)).err).toContain('skipping 1 entry')
})

it('refuses to seek forward after a run with concurrency', async () => {
  const name = uniqueName()
  const wal = await openWriter(nats.nc, name)
  await wal.appendEntries(['a', 'b', 'a'].map(key => ({ key, data: 'entry' })))
  const failForA = ([entry]: readonly { key?: string }[]) =>
    entry!.key === 'a' ? Promise.reject(new Error('down')) : undefined
  const running = wal.consumer('mailer').run(failForA, { concurrency: 2, onError: 'retry' })
  await expect.poll(() => wal.consumers()[0]?.retryingKeys).toBe(1)
  await wal.close()
  await running
  expect((await walrus(`consumers list ${urlOf(name)}`)).out).toMatch(/was retrying at index 1 .*down/)
  expect((await walrus(`consumers seek ${urlOf(name)} mailer 2`)).err).toContain('ran with concurrency')
})
