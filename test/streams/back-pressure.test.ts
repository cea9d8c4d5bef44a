import { once } from 'node:events'
import { concatMap, finalize, take, tap } from 'rxjs'
import { describe, expect, it } from 'vitest'
import { sizes } from '../../src/core/tuning.js'
import { observe } from '../../src/streams/rxjs/index.js'
import { deferred } from '../../src/util/waiters.js'
import { open } from '../consumers/helpers.js'
import { turns, until } from '../helpers/waiting.js'

const ENTRIES = 20_000
const HANDLED = 50

/** Work that takes its time. */
async function slowly(): Promise<void> {
  await turns(2)
}

async function manyEntries() {
  const { wal } = await open()
  await wal.appendBatch(Array.from({ length: ENTRIES }, (_, i) => `entry ${i}`))
  return wal
}

describe('work that is slower than the log', () => {
  it('as `project` gets the next entry when it has a slot for it', async () => {
    const wal = await manyEntries()
    let begun = 0
    let done = 0
    let ended = false
    const project = async () => {
      begun++
      expect(begun - done).toBeLessThanOrEqual(3)
      await slowly()
      done++
    }
    observe(wal, { project, concurrency: 3 })
      .pipe(
        take(HANDLED),
        finalize(() => {
          ended = true
        }),
      )
      .subscribe()
    await until(() => ended)
    expect(begun).toBeLessThanOrEqual(HANDLED + 3)
    await until(() => wal.stats().cursors === 0)
    await wal.close()
  })

  it('behind a plain concatMap queues without bound, as the documentation warns', async () => {
    const wal = await manyEntries()
    let emitted = 0
    let done = 0
    const subscription = observe(wal)
      .pipe(
        tap(() => emitted++),
        concatMap(async () => {
          await slowly()
          done++
        }),
      )
      .subscribe()
    await until(() => done >= HANDLED)
    expect(emitted - done).toBeGreaterThan(HANDLED * 10)
    subscription.unsubscribe()
    await until(() => wal.stats().cursors === 0)
    await wal.close()
  })
})

describe('a stream into the log', () => {
  it('lets others have a turn, however fast its source is', async () => {
    const { wal } = await open({ highWaterMark: 1 << 30 })
    const stream = wal.writable()
    let written = 0
    let thisTurn = 0
    let most = 0
    const write = () => {
      most = Math.max(most, ++thisTurn)
      if (++written < 3 * sizes.chunksPerTurn) stream.write('entry', write)
      else stream.end()
    }
    const look = () => {
      thisTurn = 0
      if (!stream.writableFinished) setImmediate(look)
    }
    look()
    write()
    await until(() => stream.writableFinished)
    expect(most).toBeLessThanOrEqual(sizes.chunksPerTurn + 1)
    await wal.close()
  })

  it('asks for no more while the log holds what it has accepted', async () => {
    const { wal, fs } = await open({ highWaterMark: 100 })
    const { promise, resolve } = deferred<void>()
    fs.slow = () => promise
    const stream = wal.writable()
    expect(stream.write('x'.repeat(200))).toBe(false)
    const drained = once(stream, 'drain')
    resolve()
    await drained
    expect(stream.write('short')).toBe(true)
    await wal.close()
  })
})
