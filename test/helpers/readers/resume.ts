import { lastValueFrom, toArray } from 'rxjs'
import { expect } from 'vitest'
import type { ReadableWal } from '../../../src/common/types/log.js'
import type { TailOptions } from '../../../src/common/types/reading.js'
import { observe } from '../../../src/rxjs.js'
import { collectIndexes } from '../log-fixture.js'

type Read = (wal: ReadableWal<string>, options: TailOptions<string>) => Promise<number[]>

export const KEYED = { key: 'a' }

async function indexesIn(stream: { toArray(): Promise<unknown[]> }): Promise<number[]> {
  const text = (await stream.toArray()).join('')
  return [...text.matchAll(/"index":(\d+)/g)].map(([, index]) => Number(index))
}

export const tails: Record<string, Read> = {
  tail: (wal, options) => collectIndexes(wal.tail(options)),
  key: (wal, options) => collectIndexes(wal.tail({ ...options, ...KEYED })),
  keyPrefix: (wal, options) => collectIndexes(wal.tail({ ...options, keyPrefix: 'a' })),
  readable: (wal, options) => collectIndexes(wal.readable(options)),
  ndjson: (wal, options) => indexesIn(wal.readable({ ...options, as: 'ndjson' })),
  sse: (wal, options) => indexesIn(wal.readable({ ...options, as: 'sse' })),
  observe: (wal, options) =>
    lastValueFrom(observe(wal, { ...options, project: ({ index }) => [index] }).pipe(toArray())),
}

let consumerCount = 0

/**
 * Starts every kind of read in the same tick, in a log whose entries have the key 'a'. `expected` is the indexes after
 * `position`, or the properties of the error. `directory` is for the consumer of a follower.
 */
export async function expectResume(
  wal: ReadableWal<string>,
  position: string,
  expected: number[] | object,
  directory?: string,
): Promise<void> {
  const reads: Record<string, Read> = {
    ...tails,
    replay: (wal, options) => collectIndexes(wal.replay(options)),
    keyReplay: (wal, options) => collectIndexes(wal.replay({ ...options, ...KEYED })),
    async consumer(wal, { from, to }) {
      const consumer = wal.consumer(`resumed-${consumerCount++}`, { from, directory })
      const indexes: number[] = []
      for await (const { index } of consumer) {
        indexes.push(index)
        if (index === to) break
      }
      return indexes
    },
  }
  const options = { from: { position }, to: Array.isArray(expected) ? expected.at(-1) : undefined }
  const check = async ([name, read]: [string, Read]) =>
    expect(await read(wal, options).catch(error => error), name).toMatchObject(expected)
  await Promise.all(Object.entries(reads).map(check))
}

export const REPLACED = { code: 'WAL_TRUNCATED', lost: 'after' }
