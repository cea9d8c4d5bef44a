import { AsyncLocalStorage } from 'node:async_hooks'
import { expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { openLog } from '../helpers/open-log.js'
import { until } from '../helpers/waiting.js'

const context = new AsyncLocalStorage<string>()

it('await preserves the async context, and unbound listeners inherit that of the append', async () => {
  const seen = new Map<string, Set<string | undefined>>()
  const record = (label: string) => seen.set(label, (seen.get(label) ?? new Set()).add(context.getStore()))
  const encoding = {
    name: 'recording',
    encode: (data: string) => {
      record('encode')
      return Buffer.from(data)
    },
    decode: (stored: Buffer) => String(stored),
  }
  const wal = await openLog(new SimulatedFileSystem(), { encoding })
  context.run('listening', () => {
    wal.on('commit', () => record('listener'))
    wal.on(
      'commit',
      AsyncLocalStorage.bind(() => record('bound listener')),
    )
  })
  const consumer = wal.consumer('consumer')
  const running = context.run('running', () => consumer.run(() => void record('handler')))
  const tailing = context.run('tailing', async () => {
    for await (const { index } of wal.tail({
      filter: AsyncLocalStorage.bind(() => record('bound filter') !== undefined),
    })) {
      record('loop')
      if (index === 4) break
    }
  })
  for (let n = 1; n <= 4; n++)
    await context.run(`append ${n}`, async () => {
      await wal.append(`${n}`)
      record('after append')
    })
  await tailing
  await context.run('waiting', async () => {
    await consumer.waitForCaughtUp()
    record('after wait')
  })
  await until(() => seen.get('listener')?.size === 4)
  const appends = ['append 1', 'append 2', 'append 3', 'append 4']
  const contexts = (label: string) => [...(seen.get(label) ?? [])]
  expect(contexts('encode')).toEqual(appends)
  expect(contexts('after append')).toEqual(appends)
  expect(contexts('after wait')).toEqual(['waiting'])
  expect(contexts('handler')).toEqual(['running'])
  expect(contexts('loop')).toEqual(['tailing'])
  expect(contexts('listener')).toEqual(appends)
  expect(contexts('bound listener')).toEqual(['listening'])
  expect(contexts('bound filter')).toEqual(['tailing'])
  await wal.close()
  await running
})
