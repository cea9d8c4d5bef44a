import { finished } from 'node:stream/promises'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { internalsOf } from '../../../src/common/internals.js'
import { Link } from '../../../src/extensions/shared/link.js'
import type { FileLog } from '../../../src/file-backend/file-log.js'
import type { Wal } from '../../../src/index.js'
import { deferred } from '../../../src/util/waiters.js'
import { CAN_SHARE } from '../../helpers/platform.js'
import { sharedFixture } from '../../helpers/shared/fixture.js'
import { rejection, walError } from '../../helpers/waiting.js'

const producer = { id: 'p' }
const resume = (wal: Pick<Wal<unknown>, 'append'>) => wal.append('resumed', { producer: { ...producer, sequence: 1 } })

async function ownerAndClient() {
  const { share } = sharedFixture()
  const slowCall = deferred<void>()
  let owned!: Wal<unknown>
  const serve = (wal: unknown) => {
    owned = wal as Wal<unknown>
    return { slow: () => slowCall.promise }
  }
  const owner = await share({ serve })
  return { owner, owned, client: await share(), endSlowCall: slowCall.resolve }
}

describe.runIf(CAN_SHARE)('the producer id of a stream on a shared log is free after settled()', () => {
  it('if the stream was aborted', async () => {
    const { owned, client } = await ownerAndClient()
    const abort = new AbortController()
    const stream = client.writable({ producer, signal: abort.signal })
    await client.producers()

    abort.abort()
    await rejection(finished(stream))
    await stream.settled()
    expect(await resume(owned)).toBe(1)
  })

  it('if close() is still waiting for another call', async () => {
    const { owned, client, endSlowCall } = await ownerAndClient()
    const stream = client.writable({ producer })
    const failed = walError(finished(stream), 'WAL_CLOSED')
    await client.producers()

    const closed = Promise.all([client.call('slow' as never, ...([] as never)), client.close()])
    await failed
    await stream.settled()
    expect(await resume(owned).finally(endSlowCall)).toBe(1)
    await closed
  })

  it('if the owner hands over before it has loaded the producer', async () => {
    const { owner, owned, client } = await ownerAndClient()
    const log = internalsOf(owned)!.log as FileLog<never, unknown>
    const release = vi.fn()
    vi.spyOn(log.writer.conditions, 'lease').mockReturnValue({ stored: () => deferred<never>().promise, release })
    const stream = client.writable({ producer })
    await client.producers()

    const error = new Error('the source failed')
    expect(await rejection(finished(stream.destroy(error)))).toBe(error)
    await stream.settled()
    expect(release).toHaveBeenCalled()
    await owner.close()
    expect(await resume(client)).toBe(1)
  })
})

it.runIf(CAN_SHARE)('settled() of an aborted stream without a producer does not wait for the release', async () => {
  const { client } = await ownerAndClient()
  const release = vi.spyOn(Link.prototype, 'release').mockReturnValue(deferred<void>().promise)
  onTestFinished(() => release.mockRestore())
  const abort = new AbortController()
  const stream = client.writable({ signal: abort.signal })
  stream.write('stored')

  abort.abort()
  await rejection(finished(stream))
  expect(await stream.settled()).toMatchObject({ committedEntries: 1 })
})

it.runIf(CAN_SHARE)('a stream that is destroyed before its lease request was sent keeps its error', async () => {
  const { client } = await ownerAndClient()
  const error = new Error('the source failed')
  expect(await rejection(finished(client.writable({ producer }).destroy(error)))).toBe(error)
})
