import { PassThrough, type Readable } from 'node:stream'
import { expect, it, vi } from 'vitest'
import { lines } from '../../src/index.js'
import { withoutStaleWaits } from '../../src/streams/node/node-stream.js'
import { openLog } from '../helpers/open-log.js'

const [removed, other] = [new PassThrough(), new PassThrough()]

/** Runs the wrapper on a stand-in that has this state after the wrapped unpipe(). */
function unpipeFrom(pipes: object[], awaitDrainWriters: object) {
  const state = { pipes, awaitDrainWriters, multiAwaitDrain: awaitDrainWriters instanceof Set }
  const standIn = { _readableState: state, resume: vi.fn() }
  const unpipe = vi.fn()
  expect(withoutStaleWaits(unpipe).call(standIn as unknown as Readable, removed)).toBe(standIn)
  expect(unpipe).toHaveBeenCalledExactlyOnceWith(removed)
  return { awaited: state.awaitDrainWriters, hasResumed: standIn.resume.mock.calls.length > 0 }
}

it('resumes if it waited only for the removed destination', () => {
  expect(unpipeFrom([other], new Set([removed]))).toEqual({ awaited: new Set(), hasResumed: true })
})

it('keeps waiting for another destination', () => {
  expect(unpipeFrom([other], new Set([removed, other]))).toEqual({ awaited: new Set([other]), hasResumed: false })
})

it('does not resume a stream that did not wait for the removed destination', () => {
  expect(unpipeFrom([other], new Set()).hasResumed).toBe(false)
})

it('waits for nothing, and stays paused, if no destination is left', () => {
  for (const awaited of [removed, new Set([removed, other])])
    expect(unpipeFrom([], awaited)).toEqual({ awaited: null, hasResumed: false })
})

it('is part of every readable stream, whose private state has the shape of the stand-in', async () => {
  await using wal = await openLog()
  for (const stream of [wal.readable(), wal.transform(), lines()]) {
    const pipes = [1, 2].map(() => stream.pipe(new PassThrough({ objectMode: true })))
    const state = Reflect.get(stream, '_readableState')
    expect(state).toMatchObject({ pipes, multiAwaitDrain: true, awaitDrainWriters: new Set() })
    stream.unpipe()
    expect(state).toMatchObject({ pipes: [], multiAwaitDrain: false, awaitDrainWriters: null })
    stream.destroy()
  }
})
