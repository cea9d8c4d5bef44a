import { firstValueFrom } from 'rxjs'
import { expect, it } from 'vitest'
import type { Wal } from '../../../src/index.js'
import { scanLog } from '../../../src/rxjs.js'
import { deferred } from '../../../src/util/waiters.js'
import { CORRECTED, correcting, importRows, type Row, summing, totalOf } from '../../helpers/corrections.js'
import { CAN_SHARE } from '../../helpers/platform.js'
import { sharedFixture } from '../../helpers/shared/fixture.js'
import { walError } from '../../helpers/waiting.js'

it.runIf(CAN_SHARE)('a member of a shared log reads the corrections of its owner, and cannot store one', async () => {
  const { share } = sharedFixture()
  const owning = deferred<Wal<Row>>()
  await share({ onOwner: owned => owning.resolve(owned as Wal<Row>) })
  const member = (await share()) as unknown as Wal<Row>
  const owned = await owning.promise
  await importRows(owned, CORRECTED)

  const entries = await member.replay().toArray()
  expect(totalOf(entries)).toBe(307)
  expect(await firstValueFrom(scanLog(owned, 'total', summing))).toBe(307)
  expect(() => member.writable(correcting)).toThrow('on a shared log')
  await walError(member.appendEntries(entries), 'WAL_INVALID_OPTION')
})
