import type { LogBackend } from '../../src/common/backend/log.js'
import { internalsOf } from '../../src/common/internals.js'
import type { EntryInput } from '../../src/common/types/entries.js'
import { Admission } from '../../src/engine/writing/admission.js'
import type { SimulatedFixtureFactory } from '../helpers/log-fixture.js'

const key = 'only'

/** Fixtures whose logs give every entry the same key and open every cursor for that key. */
export function underOneKey(createFixture: SimulatedFixtureFactory): SimulatedFixtureFactory {
  const create: SimulatedFixtureFactory = () => {
    const fixture = createFixture()
    const { open, openAs } = fixture
    fixture.open = async options => withKey(await open(options))
    fixture.openAs = async (encoding, options) => withKey(await openAs(encoding, options))
    return fixture
  }
  return Object.assign(create, { hasFiles: createFixture.hasFiles ?? true })
}

function withKey<W extends object>(wal: W): W {
  const log = internalsOf(wal)!.log as unknown as LogBackend<unknown>
  const original: LogBackend<unknown> = Object.getPrototypeOf(log)
  const { admission } = log.writer
  const keyed = <D>(entries: readonly EntryInput<D>[]) => entries.map(entry => ({ ...entry, key }))
  admission.accept = (data, options) => Admission.prototype.accept.call(admission, data, { ...options, key })
  log.append = (data, options) => original.append.call(log, data, { ...options, key })
  admission.acceptBatch = (entries, options) => Admission.prototype.acceptBatch.call(admission, keyed(entries), options)
  log.appendBatch = (entries, options) => original.appendBatch.call(log, keyed(entries), options)
  admission.acceptEncoded = (entries, options) =>
    Admission.prototype.acceptEncoded.call(admission, keyed(entries), options)
  // Raw cursors are internal, and a key cursor opens them too. Without `from`, a key read requires the first version.
  log.cursor = (options = { live: false }) =>
    original.cursor.call(log, options.raw ? options : { ...options, from: options.from ?? 'start', key })
  return wal
}
