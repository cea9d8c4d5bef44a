import type { NatsConnection } from '@nats-io/transport-node'
import { onTestFinished } from 'vitest'
import { text } from '../../src/codec/encodings/encoding.js'
import type { Encoding, Wal, WalOptions } from '../../src/core/types.js'
import { openJetStream } from '../../src/jetstream/open.js'
import type { SimulatedFileSystem } from '../../src/testing/simulated.js'
import { systemClock } from '../../src/util/clock.js'
import type { SimulatedFixture } from '../contract/fixture.js'
import { ManualClock } from '../helpers/manual-clock.js'
import { HeldConnection } from './held-connection.js'

let made = 0

/** A stream of its own on a server, for the suites that every log passes. Whoever asks it for a file asks for too much. */
export function jetStreamFixture(real: NatsConnection, more: object = {}): SimulatedFixture {
  const clock = new ManualClock()
  const name = `world-${process.pid}-${made++}`
  let encoding: Encoding<never, unknown> = text() as Encoding<never, unknown>
  const held = new HeldConnection(real, () =>
    openJetStream(real, name, { ...more, encoding }, systemClock).then(wal => wal.close()),
  )
  const openAs = async <Out, In>(own: Encoding<In, Out>, given: WalOptions = {}): Promise<Wal<Out, In>> => {
    // What says how files are written has no meaning here, and most tests that set it are about something else.
    const { segmentMaxBytes: _s, readCacheBytes: _r, io: _i, sync: _y, format: _f, rotation: _o, ...options } = given
    encoding = own as unknown as Encoding<never, unknown>
    const all = { durability: 'disk', ...more, ...options, encoding }
    const wal = await openJetStream(held.connection, name, all as Parameters<typeof openJetStream>[2], clock)
    onTestFinished(() => {
      held.set('ok')
      return wal.close().catch(() => undefined)
    })
    return wal as unknown as Wal<Out, In>
  }
  const noFiles = (): never => {
    throw new Error('a log on a cluster has no files')
  }
  return {
    directory: `jetstream/${name}`,
    clock,
    get fs(): SimulatedFileSystem {
      return noFiles()
    },
    setDisk: state => held.set(state),
    open: options => openAs(text(), options),
    openAs,
    names: noFiles,
    read: noFiles,
    write: noFiles,
    remove: noFiles,
  }
}
