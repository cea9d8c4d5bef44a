import { expect, it } from 'vitest'
import { internalsOf } from '../../src/core/internals.js'
import { health } from '../../src/index.js'
import { openLog } from '../helpers/open-log.js'

it('reports the problem of a log whose internals health() cannot see', async () => {
  await using wal = await openLog()
  Object.defineProperty(internalsOf(wal)!.log, 'problem', { value: 'A problem.' })
  const symbol = Symbol.for('walrus-wal.health')
  const other = { status: 'open', consumers: () => [], [symbol]: Reflect.get(wal, symbol) }
  expect(health(other as never).reasons).toEqual(['A problem.'])
})
