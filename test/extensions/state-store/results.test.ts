import { describe, expect, it } from 'vitest'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import type { WalOptions } from '../../../src/index.js'
import { until } from '../../helpers/waiting.js'
import { issueNumber, logAt, storeOn, upTo } from './helpers.js'

describe.each<WalOptions['sync']>(['always', 'never', { intervalMs: 1 }])('an output with sync: %o', sync => {
  async function start(disk = new SimulatedFileSystem()) {
    const [changelog, output] = [await logAt(disk, '/state'), await logAt(disk, '/out', { sync })]
    return { disk, output, store: await storeOn(changelog, output) }
  }

  it('gives no reader a result before the store shows its state', async () => {
    const { store, output } = await start()
    const seen = { consumer: [] as unknown[], tail: [] as unknown[], listener: [] as unknown[] }
    void output.consumer('reader').run(() => seen.consumer.push(store.get('n')))
    output.on('commit', () => seen.listener.push(store.get('n')))
    const tailing = (async () => {
      for await (const _ of output.tail({ to: 5 })) seen.tail.push(store.get('n'))
    })()

    for (const n of upTo(5)) {
      await store.update(issueNumber)
      await until(() => Object.values(seen).every(({ length }) => length === n))
    }
    await tailing
    expect(seen).toEqual({ consumer: upTo(5), tail: upTo(5), listener: upTo(5) })
  })

  it('shows no state and no result that power loss can take back', async () => {
    const { disk, store, output } = await start()
    const crashes: { image: SimulatedFileSystem; shown: number }[] = []
    const crash = () =>
      crashes.push({ image: disk.crashImage({ seed: 0 }), shown: Math.max(store.get('n') ?? 0, output.committedIndex) })
    disk.onOperation = crash
    output.on('commit', crash)
    for (const _ of upTo(3)) await store.update(issueNumber)
    await until(() => crashes.at(-1)!.shown === 3)
    disk.onOperation = undefined
    output.off('commit', crash)

    for (const { image, shown } of crashes)
      expect((await start(image)).store.get('n') ?? 0).toBeGreaterThanOrEqual(shown)
  })
})
