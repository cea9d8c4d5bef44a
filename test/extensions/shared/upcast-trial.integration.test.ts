import { expect, it } from 'vitest'
import { z } from 'zod'
import { type EntryMetadata, json } from '../../../src/index.js'
import { sharedFixture } from '../../helpers/shared/fixture.js'
import { upcastTrialSuite, WRITES } from '../../helpers/upcast-trial-suite.js'

upcastTrialSuite(WRITES, async encoding => (await sharedFixture().share({ encoding } as never)) as never)

it('accepts an upcast that treats old indexes and the first version of a key differently', async () => {
  const { share } = sharedFixture()
  await (await share()).append({ cents: '1' }, { key: 'a' })

  const schema = z.object({ cents: z.string().transform(Number) })
  const upcast = (stored: unknown, { index, version }: EntryMetadata) =>
    index === 1 || version === 1 ? schema.parse(stored) : stored
  const wal = await share({ encoding: json<unknown>({ schema, upcast }) } as never)
  await wal.append({ cents: '2' }, { key: 'a' })
  expect((await wal.replay().toArray()).map(({ data }) => data)).toEqual([{ cents: 1 }, { cents: 2 }])
})

it('accepts an upcast that migrates the first several versions of a key', async () => {
  const { share } = sharedFixture()
  await (await share()).appendBatch([{ cents: '1' }, { cents: '2' }, { cents: '3' }], { key: 'a' })

  const schema = z.object({ cents: z.string().transform(Number) })
  const upcast = (stored: unknown, { version }: EntryMetadata) => (version! <= 3 ? schema.parse(stored) : stored)
  const wal = await share({ encoding: json<unknown>({ schema, upcast }) } as never)
  expect((await wal.get(await wal.append({ cents: '4' }, { key: 'a' }))).data).toEqual({ cents: 4 })
})
