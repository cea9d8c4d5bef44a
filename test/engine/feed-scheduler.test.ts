import { expect, it } from 'vitest'
import { FeedScheduler, MAX_UNLIMITED_FEEDS } from '../../src/engine/reading/feed-scheduler.js'
import { ReaderScheduler } from '../../src/engine/reading/reader-scheduler.js'
import { turns, until } from '../helpers/waiting.js'

/** Runs 100 feeds with an endless backlog beside other work, on a fake clock. */
async function overload(chunkMs: number, otherMs: number) {
  const TURNS = 200
  let now = 0
  let isBehind = true
  const scheduler = new FeedScheduler(new ReaderScheduler(), () => now)
  const feeds = Array.from({ length: 100 }, () => ({
    chunks: 0,
    run() {
      // As in a stream, the cost comes after run() has returned.
      const write = () => {
        if (!isBehind) return
        now += chunkMs
        this.chunks++
        scheduler.schedule(this, 'group')
      }
      queueMicrotask(() => process.nextTick(write))
    },
  }))
  for (const feed of feeds) scheduler.schedule(feed, 'group')
  await turns(2)

  const startedAt = now
  for (let turn = 0; turn < TURNS; turn++) {
    now += otherMs
    await turns(1)
  }
  isBehind = false
  return { msPerTurn: (now - startedAt) / TURNS - otherMs, chunks: feeds.map(feed => feed.chunks) }
}

it.each([
  { chunkMs: 0.125, otherMs: 0, shareMs: 0.1 },
  { chunkMs: 0.125, otherMs: 2, shareMs: 0.5 },
  { chunkMs: 5, otherMs: 4, shareMs: 1 },
  { chunkMs: 1, otherMs: 50, shareMs: 10 },
])('shares $shareMs ms a turn evenly, beside $otherMs ms of other work', async ({ chunkMs, otherMs, shareMs }) => {
  const { msPerTurn, chunks } = await overload(chunkMs, otherMs)
  expect(msPerTurn).toBeCloseTo(shareMs, 1)
  expect(Math.max(...chunks) - Math.min(...chunks)).toBeLessThanOrEqual(1)
})

it('delays a feed only while many others of its group are busy', async () => {
  const scheduler = new FeedScheduler(new ReaderScheduler())
  let runs = 0
  const isDelayed = (group: string) => scheduler.schedule({ run: () => runs++ }, group)
  for (let i = 0; i < MAX_UNLIMITED_FEEDS; i++) expect(isDelayed('a')).toBe(false)
  expect([isDelayed('a'), isDelayed('b')]).toEqual([true, false])

  await until(() => runs === MAX_UNLIMITED_FEEDS + 2)
  expect(isDelayed('a')).toBe(false)
})

it('counts a feed only in its latest group', () => {
  const scheduler = new FeedScheduler(new ReaderScheduler())
  for (let i = 0; i < 2 * MAX_UNLIMITED_FEEDS; i++) {
    const feed = { run() {} }
    expect([scheduler.schedule(feed, 'backlog'), scheduler.schedule(feed, `prefix ${i}`)]).toEqual([false, false])
  }
})
