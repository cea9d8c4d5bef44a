import { firstValueFrom } from 'rxjs'
import { expect, it } from 'vitest'
import { scanLog } from '../../../src/rxjs.js'
import { withoutAnnouncements } from '../../helpers/jetstream/connections.js'
import { openWriter, storedData, uniqueName } from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'
import { rejection } from '../../helpers/waiting.js'

const nats = oneServer()
const COUNTER = { initial: (): number => 0, evolve: (count: number) => count + 1 }
const appendCount = (count: number) => [`${count}`]

it('decides concurrent calls in order, and stores those that precede close()', async () => {
  const name = uniqueName()
  const wal = await openWriter(nats.nc, name)
  const view = scanLog(wal, 'count', COUNTER)
  const numbers = Array.from({ length: 50 }, (_, n) => `${n}`)
  const calls = numbers.map(() => view.update(appendCount))
  await Promise.all([wal.close(), ...calls])
  expect(await storedData(nats.nc, name)).toEqual(numbers)
})

it.for<[string, (count: number) => string[]]>([
  ['entries', appendCount],
  ['nothing', () => []],
  ['a refusal', () => expect.fail('sold out')],
])('gives no answer from the state of a replaced writer, if decide returns %s', async ([, decide]) => {
  const name = uniqueName()
  const view = scanLog(await openWriter(withoutAnnouncements(nats.nc), name), 'count', COUNTER)
  await view.update(appendCount)
  const successor = scanLog(await openWriter(nats.nc, name), 'count', COUNTER)
  await successor.update(appendCount)

  expect(await rejection(view.update(decide))).toMatchObject({ fenced: true })
  expect(await firstValueFrom(successor)).toBe(2)
})
