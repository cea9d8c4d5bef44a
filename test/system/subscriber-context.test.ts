// Each subscriber is called in the async context in which it has subscribed, whichever request has caused the call.
import { AsyncLocalStorage } from 'node:async_hooks'
import { firstValueFrom, map, NEVER, type Observable } from 'rxjs'
import { describe, expect, test } from 'vitest'
import { appendTo, consume, observe, scanLog } from '../../src/rxjs.js'
import { fakeLogger } from '../helpers/fake-logger.js'
import { closeAfterEach, openLog } from '../helpers/open-log.js'
import { until } from '../helpers/waiting.js'

const user = new AsyncLocalStorage<string>()
const track = closeAfterEach(() => undefined)
const open = async () => track(await openLog(undefined, { logger: fakeLogger().logger }))

/** Subscribes as `name`, and collects each kind of notification with the user that it saw. */
function watch(name: string, source: Observable<unknown>): Set<string> {
  const seen = new Set<string>()
  const note = (kind: string) => () => void seen.add(`${kind} ${user.getStore()}`)
  user.run(name, () => source.subscribe({ next: note('next'), error: note('error'), complete: note('complete') }))
  return seen
}

describe('a view', () => {
  async function setUp() {
    const wal = await open()
    function evolve(names: string[], name: string) {
      if (name === 'invalid') throw new Error(name)
      return [...names, name]
    }
    return { wal, view: scanLog(wal, 'names', { initial: (): string[] => [], evolve }) }
  }

  test('runs each update() and each query of 50 requests in the context of that request', async () => {
    const { view } = await setUp()
    const names = Array.from({ length: 50 }, (_, n) => `user-${n}`)
    async function request() {
      await view.update(() => [user.getStore()!])
      return firstValueFrom(view.pipe(map(stored => stored.find(name => name === user.getStore()))))
    }
    expect(await Promise.all(names.map(name => user.run(name, request)))).toEqual(names)
  })

  test.each(['error', 'complete'])("calls each subscriber's next and %s in its own context", async ending => {
    const { wal, view } = await setUp()
    const [ann, bob] = [watch('ann', view), watch('bob', view)]
    await firstValueFrom(view)
    await user.run('cy', async () => (ending === 'error' ? wal.append('invalid') : wal.close()))
    await until(() => bob.size > 1)
    expect([...ann, ...bob]).toEqual(['next ann', `${ending} ann`, 'next bob', `${ending} bob`])
  })
})

test("consume() emits in its subscriber's context if another request stores the checkpoint", async () => {
  const wal = await open()
  const progress = consume(wal, 'mailer', () => {}, { checkpointIntervalMs: 3_600_000 })
  let storedIndex = 0
  const noted = progress.pipe(map(({ checkpointIndex }) => (storedIndex = checkpointIndex)))
  const seen = watch('ann', noted)
  await wal.append('a')
  await until(() => storedIndex === 1)
  await wal.waitForProcessed('mailer', await wal.append('b'))
  await user.run('bob', () => wal.consumer('mailer').checkpoint())
  await until(() => storedIndex === 2)
  expect([...seen]).toEqual(['next ann'])
})

test.each(['observe', 'appendTo'])("%s() fails in its subscriber's context if another request aborts", async name => {
  const wal = await open()
  const controller = new AbortController()
  const { signal } = controller
  const seen = watch('ann', name === 'observe' ? observe(wal, { signal }) : NEVER.pipe(appendTo(wal, { signal })))
  user.run('bob', () => controller.abort())
  await until(() => seen.size > 0)
  expect([...seen]).toEqual(['error ann'])
})
