import { cpSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { catchUp, count, dataOf, feed, logAt, stateOf, storeOn } from '../extensions/state-store/helpers.js'
import { fromRoot } from '../helpers/project.js'
import { tempDirectory } from '../helpers/temp-directory.js'

/**
 * The logs of a state store of release 0.1: a rewrite, a deletion, a position, and a last commit that did not reach the
 * output. Every later release must read them, so never regenerate them.
 */
const FOLDER = fromRoot('test', 'golden', 'format-0.1-state-store')
const KEPT = { list: [1.5, 'é', null, true] }
const options = { keyPrefix: 'order/' }

async function openAll(root: string) {
  const open = (name: string) => logAt(undefined, join(root, name))
  const [input, changelog, output] = [await open('input'), await open('changelog'), await open('output')]
  return { input, changelog, output, store: await storeOn(changelog, output) }
}

async function write(): Promise<void> {
  rmSync(FOLDER, { recursive: true, force: true })
  const { input, changelog, output, store } = await openAll(FOLDER)
  await store.update(tx => ['kept', 'deleted'].map(key => tx.set(key, KEPT)))
  await store.compact()
  await store.update(tx => tx.delete('deleted'))
  for (const entries of [2, 1]) {
    await feed(input, entries, 'order/1')
    await catchUp(store, input, count, options)
  }
  await store.close()
  await changelog.truncateAfter(changelog.lastIndex - 1)
  await output.truncateAfter(2)
  for (const log of [input, changelog, output]) {
    await log.close()
    // A lock file names the machine that wrote it.
    rmSync(join(log.directory, 'lock'))
  }
}

it('recovers and continues a state store of release 0.1', async () => {
  if (process.env['WALRUS_GOLDEN'] === 'state-store') await write()
  const root = tempDirectory('golden')
  onTestFinished(() => rmSync(root, { recursive: true }))
  cpSync(FOLDER, root, { recursive: true })

  const { input, output, store } = await openAll(root)
  expect(stateOf(store)).toEqual({ kept: KEPT, n: 2 })
  await catchUp(store, input, count, options)
  expect(await dataOf(output)).toEqual([1, 2, 3])
})
