import { describe, expect, it } from 'vitest'
import type { WalOptions } from '../../../src/common/types/opening.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { Oracle } from '../../helpers/model/oracle.js'
import { Harness, type HarnessOptions } from './harness.js'

/*
 * The workloads advance the clock only between calls. This sweep fires each background timer during each file operation
 * of each multi-step call, and checks crash images from that point on against the oracle.
 */

const DELAY_MS = 3000

interface Timer {
  options: WalOptions
  hasConsumer?: boolean
  /** A file operation that shows that the timer fired. */
  effect: RegExp
}

const sync = { intervalMs: DELAY_MS }
const retention = { maxAgeMs: DELAY_MS, holdForConsumers: false }
const rotation = { maxAgeMs: DELAY_MS }

const TIMERS: Record<string, Timer> = {
  'interval sync': { options: { sync }, effect: /^sync .*\.wal$/m },
  retention: { options: { retention }, effect: /^unlink .*\.wal$/m },
  'age rotation': { options: { rotation }, effect: /^create .*next\.tmp$/m },
  checkpoint: { options: {}, hasConsumer: true, effect: /^write .*consumers/m },
  all: { options: { sync, retention, rotation }, hasConsumer: true, effect: /^unlink .*\.wal$/m },
}

const OPERATIONS: Record<string, (harness: Harness) => void> = {
  append: harness => harness.batch(2),
  rotate: harness => harness.rotate(),
  truncateBefore: harness => harness.truncateBefore(6),
  truncateAfter: harness => harness.truncateAfter(3),
  reset: harness => harness.reset(2),
  backup: harness => harness.backup('/backup'),
  close: harness => harness.startClose(),
}

type Image = Pick<HarnessOptions, 'fs' | 'oracle'>

/** Opens a log with two sealed segments, an active one and the timer armed. */
async function prepare({ options, hasConsumer }: Timer, onStep: HarnessOptions['onStep']): Promise<Harness> {
  const oracle = new Oracle({ firstIndex: 1, entries: [] }, options.retention !== undefined)
  const harness = new Harness({
    fs: new SimulatedFileSystem(),
    oracle,
    options: () => options,
    seed: 1,
    slow: true,
    onStep,
  })
  await harness.open()
  const chunks = hasConsumer ? harness.wal.consumer('view', { checkpointIntervalMs: DELAY_MS }).chunks() : undefined
  for (let segment = 1; segment <= 3; segment++) {
    harness.batch(2, 40)
    if (segment < 3) harness.rotate()
    await harness.settle()
    // Requesting a chunk marks the previous one as processed, which schedules a checkpoint.
    if (hasConsumer) oracle.checkpointRequested(harness.last - 2)
    await chunks?.next()
    await harness.yieldTurns(50)
  }
  return harness
}

/** Fires the timer during the nth file operation. Returns no images if the call has fewer operations. */
async function crashImages(timer: Timer, operation: (harness: Harness) => void, nth: number): Promise<Image[]> {
  const images: Image[] = []
  const takeImage = (harness: Harness, kind: 'kill' | 'power', seed: number) => {
    harness.observe()
    const { fs, oracle } = harness
    if (kind === 'kill') images.push({ fs: fs.killImage({ seed }), oracle: oracle.afterKill() })
    else images.push({ fs: fs.crashImage({ seed }), oracle: oracle.afterPowerLoss() })
  }
  let fireAt = Number.POSITIVE_INFINITY
  const harness = await prepare(timer, harness => {
    if (harness.steps === fireAt) harness.clock.advance(2 * DELAY_MS)
    // Every third step, with a different phase for each nth, keeps the sweep affordable.
    if (harness.steps > fireAt && (harness.steps - fireAt) % 3 === 0)
      takeImage(harness, harness.steps % 2 === 0 ? 'kill' : 'power', nth)
  })
  fireAt = harness.steps + nth
  operation(harness)
  await harness.settle()
  if (harness.steps < fireAt) return []
  await harness.yieldTurns(200)
  // Flush the deferred watermark write, which recovery treats as proof of durability.
  await harness.advanceClock(20)
  takeImage(harness, 'kill', 1)
  takeImage(harness, 'power', 0)
  expect(harness.wal.status).not.toBe('failed')
  return images
}

describe.each(Object.entries(TIMERS))('background timer: %s', (_name, timer) => {
  it('is armed by the fixture', async () => {
    const harness = await prepare(timer, () => undefined)
    const operations: string[] = []
    harness.fs.onOperation = ({ kind, path }) => void operations.push(`${kind} ${path}`)
    harness.clock.advance(2 * DELAY_MS)
    await harness.yieldTurns(200)
    expect(operations.join('\n')).toMatch(timer.effect)
  })

  it.each(Object.entries(OPERATIONS))(
    'leaves a recoverable log if it fires at any step of %s',
    async (_call, operation) => {
      for (let nth = 1; ; nth++) {
        const images = await crashImages(timer, operation, nth)
        if (images.length === 0) return expect(nth).toBeGreaterThan(1)
        for (const image of images) {
          const recovered = new Harness({
            ...image,
            options: () => ({}),
            seed: nth,
            slow: false,
            onStep: () => undefined,
          })
          await expect(recovered.open(), `timer fired at step ${nth}`).resolves.toBeUndefined()
        }
      }
    },
  )
})
