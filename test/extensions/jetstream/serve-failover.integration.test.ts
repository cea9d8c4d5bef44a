import { type Msg, TimeoutError } from '@nats-io/nats-core'
import { describe, expect, it, onTestFinished } from 'vitest'
import { type JetStreamWalOptions, openJetStreamWal } from '../../../src/extensions/jetstream/index.js'
import { health, json } from '../../../src/index.js'
import { connectThroughProxy, Gate, intercept, withoutAnnouncements } from '../../helpers/jetstream/connections.js'
import { eventually, noPeriodicCheck, withPatientLivenessChecks } from '../../helpers/jetstream/logs.js'
import { oneServer } from '../../helpers/jetstream/one-server.js'
import { setWait } from '../../helpers/shared/test-service.js'
import { walError } from '../../helpers/waiting.js'
import { faulty, serviceFixture } from './service-fixture.js'

const nats = oneServer()

/** Neither ends during a test, so whatever happens has not waited for them. */
const endlessWaits = { reconnectGraceMs: 1e9, timeoutMs: 1e9 }

async function openPlainWriter(name: string, options: Partial<JetStreamWalOptions> = {}, connection = nats.nc) {
  const role = options.takeOver === false ? { lockTimeoutMs: 0 } : { takeOver: true }
  const wal = await openJetStreamWal(connection, name, { ...role, ...options, encoding: json(), durability: 'disk' })
  onTestFinished(() => wal.close().catch(() => undefined))
  return wal
}

/** Counts the requests whose subject contains `part`, and holds back their responses while the gate is closed. */
function gated(part: string, base = nats.nc) {
  const gate = new Gate()
  const requests = { count: 0 }
  const connection = intercept(base, (subject, send) => {
    if (!subject.includes(part)) return send()
    requests.count++
    return send().finally(() => gate.pass())
  })
  return { gate, requests, connection }
}

/** A standby's connection. `checks.answer` replaces the writer's answer to its liveness checks. */
function withLivenessChecks(base = nats.nc) {
  const checks = {
    count: 0,
    answer: undefined as (() => Promise<Msg>) | undefined,
    /** A standby that has taken over sends none. */
    async waitFor(count: number) {
      const target = checks.count + count
      await eventually(() => checks.count >= target)
    },
  }
  const connection = intercept(base, (subject, send) =>
    subject.includes('.writer') ? (checks.answer ?? send)().finally(() => checks.count++) : send(),
  )
  return { checks, connection }
}

const noResponders = () => nats.nc.request('unserved', '', { timeout: 60_000 })

describe('health()', () => {
  const isIndexing = (host: Parameters<typeof health>[0]) => health(host).reasons.join().includes('still indexing')

  it('fails on a new host until it has indexed the log, although it forwards calls', async () => {
    const { start, startOwner } = serviceFixture(nats.nc)
    await (await startOwner()).call('add', 'a', 1)
    const { gate, connection } = gated('.DIRECT.GET.')
    gate.isClosed = true

    const host = start({}, connection)
    expect([await host.call('count', 'a'), health(host).ok, isIndexing(host)]).toEqual([1, false, true])
    gate.open()
    await eventually(() => health(host).ok)
  })

  it('fails on a replaced owner until it has indexed the log again', async () => {
    const { start, startOwner, name } = serviceFixture(nats.nc)
    const { gate, connection } = gated('.DIRECT.GET.')
    const replaced = await startOwner({}, connection)
    await replaced.call('add', 'a', 1)
    gate.isClosed = true

    await (await openPlainWriter(name)).close()
    await start().call('count', 'a')
    await eventually(() => gate.waiting && isIndexing(replaced))
    gate.open()
    await eventually(() => health(replaced).ok)
  })
})

describe('the confirmation of an answer', () => {
  async function startGatedOwner(options = {}) {
    const service = serviceFixture(nats.nc)
    const { connection, ...link } = gated('.STREAM.INFO.WAL_', withoutAnnouncements(nats.nc))
    return { ...service, ...link, owner: await service.startOwner({ ...noPeriodicCheck, ...options }, connection) }
  }

  it('withholds the results and errors of a replaced owner', async () => {
    const { owner, name } = await startGatedOwner()
    await owner.call('add', 'a', 1)
    await openPlainWriter(name)

    // The query finds its lease expired by itself.
    const query = walError(owner.call('count', 'a'), 'WAL_FAILED')
    const answers = [owner.call('echo', 1), owner.call('fail', 'refusal')]
    await Promise.all([query, ...answers.map(answer => walError(answer, 'WAL_OUTCOME_UNKNOWN'))])
  })

  it('still tells a fenced command that it is not stored', async () => {
    const { owner, name } = await startGatedOwner()
    await owner.call('add', 'a', 1)
    await openPlainWriter(name)
    expect(await walError(owner.call('add', 'a', 2), 'WAL_FAILED')).toMatchObject({ fenced: true })
  })

  it('does not use a check that was sent before the function started', async () => {
    const { owner, name, gate, runs } = await startGatedOwner()
    gate.isClosed = true
    const early = owner.call('echo', 1)
    await eventually(() => gate.waiting)

    await openPlainWriter(name)
    const late = walError(owner.call('echo', 2), 'WAL_OUTCOME_UNKNOWN')
    await eventually(() => runs.length === 2)
    gate.open()
    expect(await early).toBe(1)
    await late
  })

  it('takes no request for a command, and concurrent queries share theirs', async () => {
    const { owner, requests } = await startGatedOwner()
    // The command renews the lease if the machine has stalled since the last one.
    await eventually(async () => {
      requests.count = 0
      await owner.call('add', 'a', 1)
      return requests.count === 0
    })
    await Promise.all([1, 2, 3, 4, 5].map(() => owner.call('count', 'a')))
    expect(requests.count).toBeGreaterThan(0)
    expect(requests.count).toBeLessThan(5)
  })

  it('ends after timeoutMs, and takes no place among maxRunningCalls', async () => {
    const { owner, gate } = await startGatedOwner({ timeoutMs: 500, maxRunningCalls: 1 })
    setWait(0, 'echo')
    gate.isClosed = true

    for (const value of [1, 2]) {
      const { message } = await walError(owner.call('echo', value), 'WAL_OUTCOME_UNKNOWN')
      expect([message, health(owner).ok]).toEqual([expect.stringContaining('could not confirm'), true])
    }
    gate.open()
  })
})

it.each([false, true])('an owner holds its own calls while it is disconnected (replaced: %s)', async isReplaced => {
  const { startOwner, name, runs } = serviceFixture(nats.nc)
  const { connection, disconnect, link } = await connectThroughProxy(nats.server)
  const owner = await startOwner(noPeriodicCheck, connection)
  link.isDown = true
  disconnect()
  await eventually(() => !owner.isOwner)

  const added = owner.call('add', 'a', 1)
  if (isReplaced) await (await openPlainWriter(name)).close()
  link.isDown = false
  expect([await added, runs]).toEqual([1, [1]])
})

describe('a standby', () => {
  /** Resolves once the standby has heard from the owner. */
  async function startPair({ ofOwner = nats.nc, ofStandby = nats.nc } = {}) {
    const service = serviceFixture(nats.nc)
    const owner = await service.startOwner(endlessWaits, ofOwner)
    const { checks, connection } = withLivenessChecks(ofStandby)
    const standby = service.start(endlessWaits, connection)
    await checks.waitFor(2)
    return { ...service, owner, standby, checks }
  }

  it("takes over when the owner's connection has closed, and ends the calls to it", async () => {
    const ofOwner = await nats.server.connect()
    const { standby, runs, checks } = await startPair({ ofOwner, ofStandby: withPatientLivenessChecks(nats.nc) })
    await standby.call('add', 'a', 1)
    const lost = walError(standby.call('addAfterGate', 'a', 2), 'WAL_OUTCOME_UNKNOWN')
    await eventually(() => runs.includes('waiting'))

    // A check that is on its way at that moment gets no response.
    checks.answer = async () => {
      checks.answer = noResponders
      await ofOwner.close()
      return new Promise(() => {})
    }
    await lost
    expect([standby.isOwner, await standby.call('add', 'a', 3)]).toEqual([true, 2])
  })

  it('replaces an owner that it can reach, but that cannot reach JetStream', async () => {
    const { start, startOwner } = serviceFixture(nats.nc)
    const { faults, connection } = faulty(nats.nc)
    const options = { reconnectGraceMs: 300, requestTimeoutMs: 500 }
    await (await startOwner(options, connection)).call('add', 'a', 1)

    faults.cuts = () => true
    const standby = start(options)
    await eventually(() => standby.isOwner)
    faults.cuts = () => false
    expect(await standby.call('add', 'a', 2)).toBe(2)
  })

  it('hears from a writer whose confirmation has expired but can be renewed', async () => {
    const { name } = serviceFixture(nats.nc)
    await openPlainWriter(name, { reconnectGraceMs: 1 }, await nats.server.connect())
    // A check times out if the machine stalls during it.
    const check = () => walError(openPlainWriter(name, { takeOver: false }), 'WAL_LOCKED')
    await eventually(async () => (await check()).message.includes('is still alive'))
  })

  describe('waits for the grace period', () => {
    it('after a check has timed out', async () => {
      const { owner, checks } = await startPair()
      checks.answer = () => {
        checks.answer = noResponders
        return Promise.reject(new TimeoutError())
      }
      await checks.waitFor(4)
      expect(owner.isOwner).toBe(true)
    })

    it('while the stream grows', async () => {
      const { owner, checks } = await startPair()
      checks.answer = () => owner.call('add', 'a', 1).then(noResponders)
      await checks.waitFor(3)
      checks.answer = undefined
      expect(owner.isOwner).toBe(true)
    })

    it('if it has reconnected', async () => {
      const { connection, disconnect } = await connectThroughProxy(nats.server)
      const { owner, checks } = await startPair({ ofStandby: connection })
      checks.answer = noResponders
      disconnect()
      await checks.waitFor(4)
      expect(owner.isOwner).toBe(true)
    })

    it('if it has lost the log itself', async () => {
      const { startOwner, name } = serviceFixture(nats.nc)
      const { checks, connection } = withLivenessChecks()
      const replaced = await startOwner(endlessWaits, connection)
      const successor = await openPlainWriter(name)
      await checks.waitFor(2)

      checks.answer = noResponders
      await checks.waitFor(4)
      expect([replaced.isOwner, successor.status]).toEqual([false, 'open'])
    })
  })
})
