import { AsyncLocalStorage } from 'node:async_hooks'
import { expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../src/testing/index.js'
import { openLog } from '../helpers/open-log.js'
import { until } from '../helpers/waiting.js'

const context = new AsyncLocalStorage<string>()

/** What docs/guides/writing-and-reading.md says of AsyncLocalStorage. */
it('who awaits keeps the context; who is called back gets that of whoever brought it about, unless bound', async () => {
  const seen = new Map<string, Set<string | undefined>>()
  const note = (what: string) => seen.set(what, (seen.get(what) ?? new Set()).add(context.getStore()))
  const encoding = {
    name: 'noting',
    encode: (data: string) => {
      note('encode')
      return Buffer.from(data)
    },
    decode: (stored: Buffer) => String(stored),
  }
  const wal = await openLog(new SimulatedFileSystem(), { encoding })
  context.run('listening', () => {
    wal.on('commit', () => note('listener'))
    wal.on(
      'commit',
      AsyncLocalStorage.bind(() => note('bound listener')),
    )
  })
  const consumer = wal.consumer('consumer')
  const running = context.run('running', () => consumer.run(() => note('handler')))
  const tailing = context.run('tailing', async () => {
    for await (const { index } of wal.tail({
      filter: AsyncLocalStorage.bind(() => note('bound filter') !== undefined),
    })) {
      note('loop')
      if (index === 4) break
    }
  })
  for (let n = 1; n <= 4; n++)
    await context.run(`append ${n}`, async () => {
      await wal.append(`${n}`)
      note('behind append')
    })
  await tailing
  await context.run('waiting', async () => {
    await consumer.waitForCaughtUp()
    note('behind wait')
  })
  await until(() => seen.get('listener')?.size === 4)
  const appends = ['append 1', 'append 2', 'append 3', 'append 4']
  const of = (what: string) => [...(seen.get(what) ?? [])]
  expect(of('encode')).toEqual(appends)
  expect(of('behind append')).toEqual(appends)
  expect(of('behind wait')).toEqual(['waiting'])
  expect(of('handler')).toEqual(['running'])
  expect(of('loop')).toEqual(['tailing'])
  expect(of('listener')).toEqual(appends)
  expect(of('bound listener')).toEqual(['listening'])
  expect(of('bound filter')).toEqual(['tailing'])
  await wal.close()
  await running
})
