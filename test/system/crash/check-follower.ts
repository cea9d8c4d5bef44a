import { text } from '../../../src/codec/encodings/encoding.js'
import type { Encoding } from '../../../src/common/types/entries.js'
import type { WalFollower } from '../../../src/common/types/log.js'
import { follow } from '../../../src/file-backend/follow.js'
import { ImmediateClock } from '../../helpers/immediate-clock.js'
import { Violation } from '../../helpers/model/violation.js'
import { DIRECTORY, type Harness } from './harness.js'

/** Checks that a follower sees exactly the recovered entries. openWal() publishes all of them as durable. */
export async function checkFollower({ fs, oracle }: Harness): Promise<void> {
  const encoding = text() as unknown as Encoding<never, unknown>
  const { wal } = await follow(DIRECTORY, { encoding, fileSystem: fs.killImage({ seed: 0 }) }, new ImmediateClock())
  const { entries } = oracle.current
  // Only retention lets the follower start later than the recovered log.
  const from = oracle.headMayAdvance ? wal.firstIndex : oracle.current.firstIndex
  const expected = entries.filter(({ index, erased }) => index >= from && !erased)
  let next = 0
  try {
    for await (const { index, data } of (wal as WalFollower<string>).replay()) {
      const entry = expected[next++]
      if (entry?.index !== index || entry.data !== data)
        throw new Violation(`a follower read entry ${index}, expected ${entry?.index ?? 'none'}`)
    }
  } finally {
    await wal.close()
  }
  if (next !== expected.length) throw new Violation(`a follower read ${next} of ${expected.length} recovered entries`)
}
