import { pipeline } from 'node:stream/promises'
import { expect, it } from 'vitest'
import type { Wal } from '../../../src/index.js'
import { appendTo } from '../../../src/rxjs.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { openWriter, storedData, uniqueName } from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'

const nats = oneServer()
const rotateBy = (text: string) => text

it('stores the records of streams with rotateBy, and warns once that the option has no effect', async () => {
  const name = uniqueName()
  const { logger, lines } = fakeLogger()
  const warnings = () => lines.filter(({ message }) => message?.includes('rotateBy'))
  const wal = await openWriter(nats.nc, name, { logger })
  await pipeline(['a'], wal.writable())
  expect(warnings()).toEqual([])

  await pipeline(['b\nc\nd\n'], wal.writable({ input: 'lines', rotateBy, producer: { id: 'p' } }))
  await pipeline(['e', 'f'], wal.writable({ rotateBy }))
  expect(await storedData(nats.nc, name)).toEqual(['a', 'b', 'c', 'd', 'e', 'f'])
  expect(warnings()).toEqual([
    { level: 'warn', log: `jetstream/${name}`, message: 'rotateBy has no effect on JetStream' },
  ])
})

it('fails a stream whose rotateBy is faulty, as a file log does', async () => {
  const wal = await openWriter(nats.nc, uniqueName())
  const sink = wal.writable({ rotateBy: () => Number.NaN })
  await expect(pipeline(['a'], sink)).rejects.toThrow('Record 1: rotateBy() must return')
  expect(wal.lastIndex).toBe(0)
})

it('refuses rotateAfter in every write stream', async () => {
  const wal = await openWriter(nats.nc, uniqueName())
  const options = { rotateAfter: () => true }
  for (const create of [() => wal.writable(options), () => wal.transform(options), () => appendTo(wal, options)])
    expect(create).toThrow("cannot use 'rotateAfter' on JetStream")
})

it('keeps the versions of a key if the logger appends the warning to the log', async () => {
  const warn = (_: object, message?: string) => message?.includes('rotateBy') && void wal.append(message, { key: 'k' })
  const wal: Wal<string> = await openWriter(nats.nc, uniqueName(), { logger: { ...fakeLogger().logger, warn } })
  await pipeline(['a', 'b'], wal.writable({ rotateBy, key: 'k' }))
  await wal.waitForCommit(3)
  expect((await wal.replay().toArray()).map(({ version }) => version)).toEqual([1, 2, 3])
})
