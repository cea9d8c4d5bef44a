import type { StreamInfo } from '@nats-io/jetstream'
import { PermissionViolationError } from '@nats-io/nats-core'
import { expect, it, vi } from 'vitest'
import { intercept, jsonResponse, NO_MESSAGE } from '../../helpers/jetstream/connections.js'
import { noPeriodicCheck, openWriter, storedData, uniqueName } from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'
import { walError } from '../../helpers/waiting.js'

const nats = oneServer()

it.each([1, 2, 3])('confirms an unacknowledged append although leader read %i fails', async failing => {
  const name = uniqueName()
  let reads = -Infinity
  const connection = intercept(nats.nc, async (subject, send) => {
    if (subject.includes('.MSG.GET.') && ++reads === failing) return NO_MESSAGE
    if (!subject.includes('.log@')) return send()
    await send()
    reads = 0
    throw new Error('timeout')
  })
  expect(await (await openWriter(connection, name)).append('a')).toBe(1)
  expect(reads).toBeGreaterThanOrEqual(failing)
  expect(await storedData(nats.nc, name)).toEqual(['a'])
})

it('confirms an unacknowledged batch that a single server was still storing when it was asked', async () => {
  const name = uniqueName()
  let commits = 0
  // The server stalls in the middle of the batch, and has finished once it answers another write.
  const connection = intercept(nats.nc, async (subject, send) => {
    const response = await send()
    if (subject.includes('.log@') && response.data.length > 0 && ++commits === 1) throw new Error('timeout')
    if (!subject.includes('.STREAM.INFO.') || commits !== 1) return response
    const info = response.json<StreamInfo>()
    return jsonResponse({ ...info, state: { ...info.state, last_seq: info.state.last_seq - 1 } })
  })
  const wal = await openWriter(connection, name, noPeriodicCheck)
  const onPause = vi.fn()
  wal.on('pause', onPause)
  const data = ['a', 'b', 'c'].map(letter => letter.repeat(nats.nc.info!.max_payload / 2))
  expect(await wal.appendBatch(data)).toMatchObject({ firstIndex: 1, lastIndex: 3 })
  expect([commits > 1, wal.status, onPause.mock.calls]).toEqual([true, 'open', []])
  expect(await storedData(nats.nc, name)).toEqual(data)
})

it.each(['publish', 'subscription'] as const)(
  'does not report a stored append as denied when the %s permissions are revoked',
  async operation => {
    const name = uniqueName()
    let writes = 0
    const connection = intercept(nats.nc, async (subject, send) => {
      const isWrite = subject.includes('.log@')
      if (!isWrite && writes === 0) return send()
      if (isWrite && ++writes === 2 && operation === 'publish') {
        // The client has given this write's denial to the first one.
        await storedData(nats.nc, name)
        throw new Error('timeout')
      }
      if (isWrite) await send()
      throw new PermissionViolationError('Permissions Violation', operation, subject)
    })
    const wal = await openWriter(connection, name, { frameMaxBytes: 1 })
    await Promise.all(['a', 'b'].map(data => walError(wal.append(data), 'WAL_OUTCOME_UNKNOWN')))
    expect(await storedData(nats.nc, name)).toContain('a')
  },
)

it('reports an unknown outcome if a retry is denied while the first attempt can still arrive', async () => {
  const name = uniqueName()
  let deliver: (() => Promise<unknown>) | undefined
  const connection = intercept(nats.nc, async (subject, send) => {
    if (!subject.includes('.log@')) return send()
    if (deliver !== undefined) throw new PermissionViolationError('Permissions Violation', 'publish', subject)
    deliver = send
    throw new Error('timeout')
  })
  await walError((await openWriter(connection, name)).append('a'), 'WAL_OUTCOME_UNKNOWN')
  await deliver!()
  expect(await storedData(nats.nc, name)).toEqual(['a'])
})

it('resends an append that the server dropped because its ingest buffer was full', async () => {
  const name = uniqueName()
  let writes = 0
  const overloaded = jsonResponse({ error: { code: 429, err_code: 10167, description: 'too many requests' } })
  const connection = intercept(nats.nc, async (subject, send) =>
    subject.includes('.log@') && ++writes <= 2 ? overloaded : send(),
  )
  expect(await (await openWriter(connection, name)).append('a')).toBe(1)
  expect(await storedData(nats.nc, name)).toEqual(['a'])
})

it.each([
  ['a rejection', { error: { code: 400, err_code: 10174, description: 'atomic publish is disabled' } }],
  ['an acknowledgment', { seq: 2 }],
])('does not take %s from another stream for the outcome of an append', async (_, response) => {
  const name = uniqueName()
  let writes = 0
  const connection = intercept(nats.nc, async (subject, send) =>
    subject.includes('.log@') && ++writes === 1 ? jsonResponse({ stream: 'AUDIT', ...response }) : send(),
  )
  expect(await (await openWriter(connection, name)).append('a')).toBe(1)
  expect(await storedData(nats.nc, name)).toEqual(['a'])
})
