import { follow } from '../../src/api/follow.js'
import { text } from '../../src/codec/encodings/encoding.js'
import type { Encoding, WalReader } from '../../src/core/types.js'
import { ImmediateClock } from '../helpers/immediate-clock.js'
import { DIRECTORY, type Scene } from './scene.js'
import { Violation } from './violation.js'

/**
 * A follower of a log that was just opened shows what the log holds, and nothing else: all of it, since an opening marks all it exposes as
 * durable.
 */
export async function checkFollower({ fs, oracle }: Scene): Promise<void> {
  const encoding = text() as unknown as Encoding<never, unknown>
  const { wal } = await follow(DIRECTORY, { encoding, fileSystem: fs.killImage({ seed: 0 }) }, new ImmediateClock())
  const { entries } = oracle.current
  const from = wal.firstIndex
  const expected = entries.filter(({ index }) => index >= from)
  let next = 0
  try {
    for await (const { index, data } of (wal as WalReader<string>).replay()) {
      const entry = expected[next++]
      if (entry?.index !== index || entry.data !== data)
        throw new Violation(`a follower was handed entry ${index}, where ${entry?.index ?? 'no'} entry was expected`)
    }
  } finally {
    await wal.close()
  }
  if (next !== expected.length)
    throw new Violation(`a follower ends after ${next} of ${expected.length} entries of a log that was just opened`)
}
