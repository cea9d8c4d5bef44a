import { beforeEach, describe, onTestFinished } from 'vitest'
import { internalsOf } from '../../../src/common/internals.js'
import { type ShareOptions, shareWal } from '../../../src/extensions/shared/index.js'
import { type Encoding, text, type Wal } from '../../../src/index.js'
import { appendSuite } from '../../contract/append-suite.js'
import { atomicWritableSuite } from '../../contract/atomic-writable-suite.js'
import { deletionSuite } from '../../contract/deletion-suite.js'
import { emptyBatchSuite } from '../../contract/empty-batch-suite.js'
import { headersSuite } from '../../contract/headers-suite.js'
import { ingestionSuite } from '../../contract/ingestion-suite.js'
import { keysSuite, producersSuite } from '../../contract/keys-suite.js'
import { readSuite } from '../../contract/read-suite.js'
import { resumeSuite } from '../../contract/resume-suite.js'
import { reverseSuite } from '../../contract/reverse-suite.js'
import { type Fixture, realFixtures } from '../../helpers/log-fixture.js'
import { IS_WINDOWS } from '../../helpers/platform.js'

const OWNER_MEMBERS = ['consumer', 'entryId']
/** Calls on the owner that the suites expect to follow earlier appends, even if those were not awaited. */
const ORDERED_CALLS = ['sync', 'rotate', 'truncateBefore', 'truncateAfter', 'reset', 'deleteProducer']

/** These observe or change uncommitted state through members that only the owner's `Wal` has. */
const INAPPLICABLE = [
  'assigns the index and advances lastIndex synchronously',
  'is compared with lastIndex, including uncommitted entries', // submit()
  'are limited to 1,024 producers', // deleteProducer() between two appends of one tick
  'is undone by truncateAfter() only if its entry is removed (pending)',
  'replay() excludes entries committed after the call', // submit(), whose commit races the client's request
  'reject an uncommitted index', // submit() and getSync()
]

/** Opens a client that is not the owner. Members that a shared log lacks are those of the owner's `Wal`. */
function clientFixture(): Fixture {
  const fixture = realFixtures()()
  async function openAs<Out, In>(encoding: Encoding<In, Out>, given: object = {}): Promise<Wal<Out, In>> {
    const options = { ...(given as ShareOptions<Out, In>), encoding, timeoutMs: 100_000 }
    let onOwner!: (owned: Wal<Out, In>) => void
    const owning = new Promise<Wal<Out, In>>(resolve => {
      onOwner = resolve
    })
    const owner = await shareWal(fixture.directory, { ...options, onOwner: owned => onOwner(owned) })
    const [client, owned] = [await shareWal(fixture.directory, options), await owning]
    const close = () => client.close().then(() => owner.close())
    onTestFinished(close)
    const appends: unknown[] = []
    const follower = internalsOf(client)!.log
    return new Proxy(owned, {
      get(_, name: string) {
        if (name === 'close') return close
        if (name === 'stats') return () => ({ ...owned.stats(), cursors: follower.stats().cursors })
        const target = typeof name === 'string' && name in client && !OWNER_MEMBERS.includes(name) ? client : owned
        const member = Reflect.get(target, name)
        if (typeof member !== 'function') return member
        return (...args: unknown[]) => {
          if (ORDERED_CALLS.includes(name)) {
            const done = Promise.allSettled(appends).then(() => member.apply(target, args))
            // A cursor that is already reading notices a truncation only after its process has.
            return done.finally(() => client.version('any').catch(() => undefined))
          }
          const result = member.apply(target, args)
          if (/^(append(Batch|Entries)?|deleteKey)$/.test(String(name))) appends.push(result)
          return result
        }
      },
    })
  }
  return { ...fixture, openAs, open: options => openAs(text(), options) }
}

describe.runIf(!IS_WINDOWS)('a client of a shared log', () => {
  beforeEach(({ task, skip }) => {
    if (INAPPLICABLE.includes(task.name)) skip()
  })
  const suites = [
    appendSuite,
    headersSuite,
    keysSuite,
    deletionSuite,
    producersSuite,
    emptyBatchSuite,
    ingestionSuite,
    atomicWritableSuite,
    readSuite,
    resumeSuite,
    reverseSuite,
  ]
  for (const suite of suites) describe(suite.name, () => suite(clientFixture))
})
