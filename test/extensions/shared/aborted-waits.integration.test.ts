import { rmSync } from 'node:fs'
import { expect, it, onTestFinished } from 'vitest'
import { shareWal } from '../../../src/extensions/shared/index.js'
import { abortWait, countRetained } from '../../helpers/garbage.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

it('an aborted wait on a shared log keeps nothing, in the owner and in another member', async () => {
  const directory = tempDirectory('aborted-waits')
  const members = [await shareWal(directory), await shareWal(directory)]
  onTestFinished(async () => {
    for (const member of members.toReversed()) await member.close()
    rmSync(directory, { recursive: true })
  })
  const reasons: WeakRef<object>[] = []
  for (const wal of members) {
    const index = await wal.append('a')
    reasons.push(await abortWait(signal => wal.waitForProcessed('idle', index, { signal })))
    reasons.push(await abortWait(signal => wal.tail({ from: index + 1, signal }).next()))
    // A read follows the round trips that the waits have begun.
    await wal.get(index)
  }
  expect(await countRetained(reasons)).toBe(0)
})
