import { lastValueFrom, of, Subject } from 'rxjs'
import { expect, test } from 'vitest'
import { shareWal } from '../../src/extensions/shared/index.js'
import { type AppendableWal, type Entry, json, openWal, type Wal } from '../../src/index.js'
import { appendTo } from '../../src/rxjs.js'
import { tempDirectory } from '../helpers/temp-directory.js'
import { until } from '../helpers/waiting.js'

type Emit = (entry: Entry<string>) => void

function startTransform(wal: AppendableWal<string>, emit: Emit) {
  const stream = (wal as Wal<string>).transform().on('data', emit)
  return { write: (data: string) => void stream.write(data), stop: () => void stream.destroy() }
}

function startAppendTo(wal: AppendableWal<string>, emit: Emit) {
  const source = new Subject<string>()
  const subscription = source.pipe(appendTo(wal)).subscribe(emit)
  return { write: (data: string) => source.next(data), stop: () => subscription.unsubscribe() }
}

test.each([
  ['transform()', openWal, startTransform],
  ['appendTo()', openWal, startAppendTo],
  ['appendTo() on a shared log', shareWal, startAppendTo],
])('concurrent streams of %s decode only their own entries', async (_, open, start) => {
  let decoded = 0
  const upcast = (stored: unknown) => {
    decoded++
    return stored as string
  }
  await using wal = await (open as typeof openWal)(tempDirectory('read-back'), { encoding: json({ upcast }) })
  const emitted = Array.from({ length: 40 }, (): string[] => [])
  const written = emitted.map((): string[] => [])
  const streams = emitted.map(list => start(wal, ({ data }) => list.push(data)))

  for (let round = 0; round < 5; round++) {
    for (const [number, stream] of streams.entries()) {
      // Runs of 0 to 2 entries, so that some streams also sit out a commit.
      for (let count = (number + round) % 3; count > 0; count--) {
        written[number]!.push(`${number} ${round} ${count}`)
        stream.write(written[number]!.at(-1)!)
      }
    }
    await until(() => emitted.flat().length === written.flat().length)
  }
  for (const stream of streams) stream.stop()

  expect(emitted).toEqual(written)
  expect(decoded).toBe(written.flat().length)
})

test.each([10, 100_000])('appendTo() for each request emits entries of %i bytes', async bytes => {
  await using wal = await openWal(tempDirectory('read-back'), { encoding: json(), readCacheBytes: 1 << 20 })
  const values = Array.from({ length: 60 }, (_, n) => String(n).padEnd(bytes))
  const entries = await Promise.all(values.map(value => lastValueFrom(of(value).pipe(appendTo(wal)))))
  expect(entries.map(({ data }) => data)).toEqual(values)
})
