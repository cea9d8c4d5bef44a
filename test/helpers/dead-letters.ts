import { expect } from 'vitest'
import type { DeadLetterLog, Entry, EntryOptions, Wal } from '../../src/index.js'

/** The longest name of a consumer, and an error whose message takes six bytes for each character. */
const NAME = 'c'.repeat(128)
const FAILURE = new Error(`refused ${'\0'.repeat(1000)}`)

/** Appends the longest text that the log accepts with this metadata, and returns its index. It must be below `above`. */
export async function appendLargest(wal: Wal<string>, options: EntryOptions, above: number): Promise<number> {
  await expect(wal.append('x'.repeat(above), options)).rejects.toMatchObject({ code: 'WAL_ENTRY_TOO_LARGE' })
  for (let length = above - 1; ; length--) {
    const index = await wal.append('x'.repeat(length), options).catch(error => {
      if (error.code !== 'WAL_ENTRY_TOO_LARGE') throw error
    })
    if (index !== undefined) return index
  }
}

/** Runs a consumer that rejects every entry of the log. */
export async function deadLetterAll<T>(wal: Wal<T>, deadLetter: DeadLetterLog<T>): Promise<void> {
  await using consumer = wal.consumer(NAME)
  const options = { onError: () => 'dead-letter' as const, maxRejectionsInRow: Infinity, deadLetter }
  const running = consumer.run(() => Promise.reject(FAILURE), options)
  await Promise.race([running, wal.waitForProcessed(NAME, wal.lastIndex).catch(() => running)])
}

export function expectLetterOf(letter: Entry<string>, { data, key, index, headers }: Entry<string>): void {
  expect(letter.data === data).toBe(true)
  expect(letter.key).toBe(key)
  expect(letter.headers).toMatchObject({
    ...headers,
    'walrus-source-index': String(index),
    'walrus-source-id': expect.stringMatching(`^${index}-`),
    'walrus-consumer': NAME,
    'walrus-error': expect.stringMatching(/^refused/),
  })
}
