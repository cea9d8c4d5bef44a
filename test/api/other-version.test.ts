import { expect, it } from 'vitest'
import { internalsOf } from '../../src/common/internals.js'
import { health } from '../../src/index.js'
import { openLog } from '../helpers/open-log.js'

it('reports the problem of a log whose internals health() cannot see', async () => {
  await using wal = await openLog()
  Object.defineProperty(internalsOf(wal)!.log, 'problem', { value: 'A problem.' })
  const symbol = Symbol.for('walrus-wal.health')
  const other = { status: 'open', consumers: () => [], [symbol]: Reflect.get(wal, symbol) }
  expect(health(other as never).reasons).toEqual(['A problem.'])
})

it('accepts a Proxy that binds the methods of a log, and a test double', async () => {
  await using wal = await openLog()
  const proxy = new Proxy(wal, {
    get(target, name) {
      const value = Reflect.get(target, name)
      return typeof value === 'function' ? value.bind(target) : value
    },
  })
  expect(health(proxy).ok).toBe(true)
  expect(health({ status: 'open', consumers: () => [] } as never).ok).toBe(true)
})
