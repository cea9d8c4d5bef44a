import { describe, expect, it } from 'vitest'
import { at, failure, openParts, storeAt } from '../../helpers/consumers/checkpoint-parts.js'

type Parts = ReturnType<typeof openParts>
const shared = { reload: async () => undefined, hasChanged: () => true }

describe.each([
  ['takeBack()', {}, ({ loader }: Parts) => loader.takeBack()],
  ['catchUp()', {}, ({ loader }: Parts) => loader.catchUp()],
  ['reload()', shared, ({ loader }: Parts) => loader.reload(new AbortController().signal)],
])('%s', (_, methods, read) => {
  it.each([
    ['adopts the position of another process', 4, 7],
    ['keeps progress that is not stored yet', 5, 5],
  ])('%s', async (_, processed, expected) => {
    const store = storeAt(4, methods)
    const parts = openParts(store)
    parts.checkpoint.advance(at(processed))
    parts.loader.invalidate()
    store.moveTo(7)
    await read(parts)
    expect(parts.checkpoint.current).toEqual(at(expected))
  })
})

it('keeps a failure when it loads again', () => {
  const store = storeAt()
  const { checkpoint, loader } = openParts(store)
  checkpoint.setFailure(failure)
  store.moveTo(7)
  loader.load()
  expect([checkpoint.current, checkpoint.failure]).toEqual([at(7), failure])
})

it('discards an unstored seek, and asks a shared store again before the next read', () => {
  const store = storeAt(4, shared)
  const { checkpoint, loader } = openParts(store)
  checkpoint.seek(at(2))
  store.moveTo(7)
  loader.discard()
  expect([checkpoint.current, checkpoint.unstoredSeek.position, checkpoint.mayBeOutdated]).toEqual([
    at(7),
    undefined,
    true,
  ])
})
