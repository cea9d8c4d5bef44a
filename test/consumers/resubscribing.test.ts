import { EMPTY, lastValueFrom, merge, type Observable, of, retry, takeWhile, tap, timer } from 'rxjs'
import { describe, expect, it } from 'vitest'
import { type Entry, followWal, text } from '../../src/index.js'
import { type ConsumeOptions, type ConsumeProgress, consume } from '../../src/rxjs.js'
import { fill, indexes, open, range } from '../helpers/consumers/logs.js'
import { closeAfterEach, directory } from '../helpers/open-log.js'
import { walError } from '../helpers/waiting.js'

const track = closeAfterEach()

function subscribeUntil(progress: Observable<ConsumeProgress>, index: number): Promise<unknown> {
  return lastValueFrom(progress.pipe(takeWhile(({ checkpointIndex }) => checkpointIndex < index, true)))
}

// retry() subscribes again in the same way.
describe("a second subscription, after a follower's consume() could not store its checkpoint", () => {
  async function setup() {
    const { wal, fs } = await open()
    await fill(track(wal), 5)

    /** Returns the indexes that the sink has accepted. The log grows during the first, and between the two. */
    async function subscribeTwice(options: ConsumeOptions<string>): Promise<number[]> {
      const follower = track(await followWal(directory, { fileSystem: fs, encoding: text() }))
      fs.failNth(1, { sticky: true, filter: ({ kind, path }) => kind === 'write' && path.startsWith('/own/') })
      const seen: number[] = []
      let isDown = true
      const send = (entries: readonly Entry<string>[]) => {
        if (isDown) throw new Error('the sink is down')
        seen.push(...indexes(entries))
      }
      const progress = consume(follower, 'sink', send, { ...options, directory: '/own' })
      await Promise.all([walError(lastValueFrom(progress), 'WAL_IO'), fill(wal, 1)])

      await fill(wal, 1)
      await follower.catchUp()
      fs.clearFaults()
      isDown = false
      await subscribeUntil(progress, 7)
      return seen
    }
    return { wal, subscribeTwice }
  }

  it("keeps the first one's 'end'", async () => {
    const { subscribeTwice } = await setup()
    expect(await subscribeTwice({ from: 'end' })).toEqual([6, 7])
  })

  it('keeps the position of a sink that is behind the stored checkpoint', async () => {
    const { wal, subscribeTwice } = await setup()
    const earlier = wal.consumer('sink', { directory: '/own' })
    await earlier.checkpoint(5)
    await earlier.close()
    expect(await subscribeTwice({ from: { position: await wal.entryId(2) } })).toEqual(range(3, 7))
  })
})

it("keeps a sink's position through retry() if the writer could neither read nor write the checkpoint", async () => {
  const { wal: earlier, fs } = await open()
  await fill(earlier, 6)
  await earlier.consumer('sink').checkpoint(5)
  await earlier.close()

  fs.failNth(1, { sticky: true, filter: ({ path }) => path.startsWith('/log/consumers/') })
  const wal = track((await open({}, { fs })).wal)
  const seen: number[] = []
  let isDown = true
  const send = (entries: readonly Entry<string>[]) => {
    if (isDown) throw new Error('the sink is down')
    seen.push(...indexes(entries))
  }
  const recover = async () => {
    fs.clearFaults()
    isDown = false
  }
  const progress = consume(wal, 'sink', send, { from: { position: await wal.entryId(2) } })
  await subscribeUntil(progress.pipe(retry({ count: 1, delay: recover })), 6)
  expect(seen).toEqual(range(3, 6))
})

it('sends every entry after following the advice for an array of Observables, even if one is empty', async () => {
  const wal = track((await open()).wal)
  await fill(wal, 3)
  const sent: number[] = []
  const send = ({ index }: Entry<string>) => (index === 2 ? EMPTY : timer(1).pipe(tap(() => sent.push(index))))

  const refused = consume(wal, 'sink', entries => of(entries.map(send)))
  await expect(lastValueFrom(refused)).rejects.toThrow('merge(...array)')
  const advised = consume(wal, 'sink', entries => merge(...entries.map(send)))
  await subscribeUntil(advised, 3)
  expect(sent).toEqual([1, 3])
})
