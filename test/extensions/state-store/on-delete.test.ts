import { expect, it } from 'vitest'
import type { ProcessOptions } from '../../../src/extensions/state-store/index.js'
import { json } from '../../../src/index.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { catchUp, count, dataOf, memoryLog, type Step, setUp, stateOf } from './helpers.js'

const remember: Step = ({ key, data }, tx) => {
  tx.set(key!, [...(tx.get(key!) ?? []), data])
  tx.emit(data, { key })
}
const onDelete: ProcessOptions['onDelete'] = (key, tx) => {
  tx.delete(key)
  tx.emit('erased', { key, deletes: 'key' })
}

it('runs before the step for each entry with a firstVersion, and hides the deletion from the step', async () => {
  const { store, input, output } = await setUp()
  for (const key of ['gone', 'reused', 'replaced']) await input.append('old', { key })
  await catchUp(store, input, remember, { onDelete })
  for (const key of ['gone', 'reused', 'unknown']) await input.deleteKey(key, 'deletion')
  await input.append('new', { key: 'reused' })
  await input.append('new', { key: 'replaced', deletes: 'earlier' })
  await catchUp(store, input, remember, { onDelete })
  expect(stateOf(store)).toEqual({ reused: ['new'], replaced: ['new'] })

  await Promise.all([store.compact(), output.compact()])
  expect(await dataOf(output)).not.toContain('old')
})

it('runs again at the first entry of a reused key, after an update() in between', async () => {
  const { store, input } = await setUp()
  await input.deleteKey('ada', 'deletion')
  await catchUp(store, input, remember, { onDelete })
  await store.update(tx => tx.set('ada', ['from update()']))
  for (const data of ['first', 'second']) await input.append(data, { key: 'ada' })
  await catchUp(store, input, remember, { onDelete })
  expect(store.get('ada')).toEqual(['first', 'second'])
})

it.each(['filter', 'filterMetadata'])('runs whatever the %s says, but only within keyPrefix', async option => {
  const { store, input } = await setUp()
  await store.update(tx => ['eu/1', 'eu/2', 'us/1'].map(key => tx.set(key, [])))
  for (const key of ['eu/1', 'us/1']) await input.deleteKey(key, 0)
  await input.append('filtered', { key: 'eu/2', deletes: 'earlier' })
  await catchUp(store, input, remember, { onDelete, keyPrefix: 'eu/', [option]: () => false })
  expect(store.keys()).toEqual(['us/1'])
})

it('takes effect although the entry cannot be decoded, and is never replaced by onError', async () => {
  const { store } = await setUp()
  const input = await memoryLog({ encoding: json({ upcast: () => expect.unreachable() }) })
  await store.update(tx => ['a', 'b'].map(key => tx.set(key, [])))
  await input.deleteKey('a', 0)
  await input.append(0, { key: 'b', deletes: 'earlier' })
  const onError: ProcessOptions['onError'] = (_error, { index }, tx) => tx.set('failed', index)

  const running = catchUp(store, input, remember, { onError, onDelete: () => expect.unreachable() })
  await expect(running).rejects.toMatchObject({ index: 1 })
  await catchUp(store, input, remember, { onError, onDelete })
  expect(stateOf(store)).toEqual({ failed: 2 })
})

it('is missed with one warning, and the step then gets the deletions', async () => {
  const { logger, lines } = fakeLogger()
  const [{ store }, input] = [await setUp(), await memoryLog({ logger })]
  for (const key of ['a', 'b']) await input.deleteKey(key, 0)
  await catchUp(store, input, count)
  expect(store.get('n')).toBe(2)
  expect(lines.filter(({ message }) => message?.includes('onDelete'))).toHaveLength(1)
})
