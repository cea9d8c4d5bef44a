import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import promClient from 'prom-client'
import { expect, it, onTestFinished } from 'vitest'
import { inspectWal } from '../../../src/extensions/admin/index.js'
import { inspectorFor } from '../../../src/extensions/inspector/index.js'
import { exportToPrometheus } from '../../../src/extensions/telemetry/prometheus.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { health } from '../../../src/index.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { walError } from '../../helpers/waiting.js'
import { catchUp, count, increment, type Log, logAt, memoryLog, setUp, storeOn } from './helpers.js'

function metricsOf(log: Log): Promise<string> {
  const registry = new promClient.Registry()
  onTestFinished(exportToPrometheus(log, registry, promClient))
  return registry.metrics()
}

async function inspectorStateOf(log: Log): Promise<unknown> {
  const inspector = inspectorFor(log, { token: false })
  const server = createServer(inspector).listen(0, '127.0.0.1')
  onTestFinished(() => {
    server.close().closeAllConnections()
    return inspector.close()
  })
  await once(server, 'listening')
  return (await fetch(`http://127.0.0.1:${(server.address() as AddressInfo).port}/api/state`)).json()
}

it('shows a failed step in health(), the metrics and the inspector, until a run succeeds', async () => {
  const { store, input } = await setUp(10)
  await expect(catchUp(store, input, ({ index }) => expect(index).not.toBe(7))).rejects.toThrow()
  for (const each of [store, input]) expect(health(each).reasons).toEqual([expect.stringContaining('at entry 7')])
  expect(await metricsOf(input)).toMatch(/^walrus_consumer_lag_entries\{.*"job".*\} 4$/m)
  expect(await inspectorStateOf(input)).toMatchObject({ consumers: [{ name: 'job', state: 'stopped', lagEntries: 4 }] })

  await catchUp(store, input)
  expect(health(store)).toEqual({ ok: true, status: 'open', reasons: [] })
})

it('logs the failure of a store, and fails the health of all its logs until it is closed', async () => {
  const { logger, lines } = fakeLogger()
  const [input, changelog, output] = [await memoryLog(), await memoryLog({ logger }), await memoryLog()]
  const store = await storeOn(changelog, output)
  await catchUp(store, input)
  await changelog.append('foreign')
  await walError(store.update(increment), 'WAL_MISMATCH')

  const all = [store, input, changelog, output]
  for (const each of all) expect(health(each)).toMatchObject({ ok: false, reasons: [expect.stringMatching(/failed/)] })
  expect(lines.filter(({ level }) => level === 'error')).toMatchObject([{ message: 'state store failed' }])
  await store.close()
  expect(all.map(each => health(each).ok)).toEqual([false, true, true, true])
})

it('reports no lag for the checkpoint that holds the changelog', async () => {
  const fileSystem = new SimulatedFileSystem()
  const changelog = await logAt(fileSystem, '/state')
  const store = await storeOn(changelog)
  await store.update(increment)
  await store.close()
  const consumers = [{ name: 'walrus-state', state: 'idle', lagEntries: 0 }]
  expect(changelog.consumers()).toMatchObject(consumers)
  expect(await inspectWal('/state', { fileSystem })).toMatchObject({ consumers })
  expect(await metricsOf(changelog)).toMatch(/^walrus_consumer_lag_entries\{.*\} 0$/m)
})

it('fails health() after a refused process(), until that name starts', async () => {
  const { store, input } = await setUp(3)
  await input.truncateBefore(2)
  await walError(catchUp(store, input), 'WAL_TRUNCATED')
  await catchUp(store, await memoryLog(), count, { name: 'other' })
  for (const each of [store, input]) expect(health(each).reasons).toEqual([expect.stringContaining('refused')])
  await catchUp(store, input, count, { from: 2 })
  expect([health(store).ok, health(input).ok]).toEqual([true, true])
})

it('counts a held store.compact() as completed only if it finishes the previous one', async () => {
  const { store, input, changelog } = await setUp()
  await input.deleteKey('k', 0)
  await catchUp(store, input, count, { onDelete: () => undefined })
  const holder = changelog.consumer('holder')
  await holder.checkpoint(0)
  const isCompletedAfterChange = async () => {
    await store.update(increment)
    expect((await store.compact()).heldBy).toEqual(["consumer 'holder'"])
    return /^walrus_compaction_timestamp_seconds\{.*\} [1-9]/m.test(await metricsOf(changelog))
  }
  expect([await isCompletedAfterChange(), await isCompletedAfterChange()]).toEqual([false, false])
  await holder.checkpoint(changelog.lastIndex)
  expect(await isCompletedAfterChange()).toBe(true)
})

it('expects store.compact() once onDelete has run, also after a restart', async () => {
  const { store, input, changelog, output } = await setUp(1)
  const compactedAt = async () =>
    /^walrus_compaction_timestamp_seconds\{.*\} (.+)$/m.exec(await metricsOf(changelog))?.[1]
  const options = { onDelete: () => undefined }
  await catchUp(store, input, count, options)
  expect(await compactedAt()).toBeUndefined()
  await input.deleteKey('k', 0)
  await catchUp(store, input, count, options)
  expect([await compactedAt(), health(store).ok]).toEqual(['0', true])

  await store.close()
  const reopened = await storeOn(changelog, output)
  await changelog.compact()
  expect(await compactedAt()).toBe('0')
  await reopened.compact()
  expect(Number(await compactedAt())).toBeGreaterThan(0)
})
