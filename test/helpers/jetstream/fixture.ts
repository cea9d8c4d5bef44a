import { setImmediate } from 'node:timers/promises'
import type { NatsConnection } from '@nats-io/transport-node'
import { onTestFinished, type TestContext } from 'vitest'
import { text } from '../../../src/codec/encodings/encoding.js'
import type { Encoding } from '../../../src/common/types/entries.js'
import type { Wal } from '../../../src/common/types/log.js'
import { openJetStream } from '../../../src/extensions/jetstream/open.js'
import type { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { systemClock } from '../../../src/util/clock.js'
import type { SimulatedFixture } from '../log-fixture.js'
import { ManualClock } from '../manual-clock.js'
import type { LogOptions } from '../open-log.js'
import { Gate, intercept, STREAM_FULL } from './connections.js'
import { openFollower, uniqueName } from './logs.js'

/** A skipped test abandons its assertions and streams, so their errors are ignored until it has ended. */
function createSkip(context: TestContext): () => void {
  const emitter: NodeJS.EventEmitter = process
  const restores: (() => void)[] = []
  // Registered first, so that it runs after the logs are closed.
  onTestFinished(async () => {
    if (restores.length > 0) await setImmediate()
    for (const restore of restores) restore()
  })
  return () => {
    for (const event of restores.length === 0 ? ['unhandledRejection', 'uncaughtException'] : []) {
      const listeners = emitter.listeners(event) as (() => void)[]
      emitter.removeAllListeners(event).on(event, () => {})
      restores.push(() => {
        emitter.removeAllListeners(event)
        for (const listener of listeners) emitter.on(event, listener)
      })
    }
    context.skip('JetStream has no tail truncation')
  }
}

/**
 * Runs the contract suites on a new stream. setDisk() is emulated on the connection: 'held' delays writes, 'full'
 * rejects entries, and 'broken' lets another writer take over just before the next write.
 *
 * With `context`, a test is skipped when it calls truncateAfter() or reset(), which this backend does not have.
 */
export function jetStreamFixture(nc: NatsConnection, context?: TestContext): SimulatedFixture {
  const skip = context && createSkip(context)
  const clock = new ManualClock()
  const name = uniqueName()
  const gate = new Gate()
  let encoding = text() as Encoding<never, unknown>
  let state = 'ok'
  let takeover: Promise<void> | undefined
  const setDisk = (next: string) => {
    state = next
    takeover = undefined
    if (state === 'held') gate.isClosed = true
    else gate.open()
  }
  const connection = intercept(nc, async (subject, send) => {
    if (!/^wal\.[^.]+\.(log|ctl)\b/.test(subject)) return send()
    if (state === 'broken')
      takeover ??= openJetStream(nc, name, { encoding, durability: 'disk', takeOver: true }, systemClock).then(wal =>
        wal.close(),
      )
    await takeover
    await gate.pass()
    return state === 'full' && /\.log(@|$)/.test(subject) ? STREAM_FULL : send()
  })
  const openAs = async <Out, In>(requested: Encoding<In, Out>, walOptions: LogOptions = {}): Promise<Wal<Out, In>> => {
    // Tests that set file options usually test something else, so the options are dropped.
    const {
      segmentMaxBytes: _s,
      readCacheBytes: _r,
      dsync: _d,
      sync: _y,
      format: _f,
      rotation: _o,
      ...options
    } = walOptions
    encoding = requested as unknown as Encoding<never, unknown>
    const all = { durability: 'disk', takeOver: true, ...options, encoding }
    const wal = await openJetStream(connection, name, all as Parameters<typeof openJetStream>[2], clock)
    onTestFinished(() => {
      setDisk('ok')
      return wal.close().catch(() => undefined)
    })
    if (skip !== undefined) Object.assign(wal, { truncateAfter: skip, reset: skip })
    return wal as unknown as Wal<Out, In>
  }
  const noFiles = (): never => {
    throw new Error('a JetStream log has no files')
  }
  return {
    directory: `jetstream/${name}`,
    clock,
    get fs(): SimulatedFileSystem {
      return noFiles()
    },
    setDisk,
    follow: () => openFollower(nc, name),
    open: options => openAs(text(), options),
    openAs,
    names: noFiles,
    read: noFiles,
    write: noFiles,
    remove: noFiles,
  }
}
