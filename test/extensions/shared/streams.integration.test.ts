import { beforeEach, describe } from 'vitest'
import type { Log } from '../../../src/common/backend/log.js'
import { internalsOf } from '../../../src/common/internals.js'
import type { StreamInputOptions, Wal } from '../../../src/index.js'
import { streamInputSuite } from '../../contract/stream-input-suite.js'
import { writableSuite } from '../../contract/writable-suite.js'
import type { ControlledLogOptions } from '../../helpers/controlled-log.js'
import { IS_WINDOWS } from '../../helpers/platform.js'
import { openInRole, ROLES } from '../../helpers/shared/roles.js'

const INAPPLICABLE = [
  // These expect write() to reach the log synchronously. Here it queues the chunk for the owner.
  'does not finish if an entry was truncated before its commit',
  'counts only its own committed entries',
  'reports the entries that it committed before a truncation, and not their replacements',
  'has exclusive use of its producer id until it is destroyed',
  // These expect write() to wait at the log's high-water mark. Here the owner holds the chunks, up to a window of 4 MiB.
  'returns false from write() and delays the callback until the log drains',
  'stops reading from a generator',
  'stops reading from a Readable',
  'delays its first chunk if other writers caused the backlog',
  'keeps accepted chunks and fails the callbacks of the others when destroyed',
  'discards a waiting chunk and fails its callback',
  'passes the destroy error to the callback',
  'fails with WAL_CLOSED if it is waiting for the log to drain',
]

describe.runIf(!IS_WINDOWS).each(ROLES.slice(1))('streams of %s of a shared log', role => {
  beforeEach(({ task, skip }) => {
    if (INAPPLICABLE.includes(task.name)) skip()
  })
  const sharedLogs = new WeakMap<object, Pick<Wal<unknown, never>, 'writable'>>()

  /** The suites observe the owner's backend, while their streams write through the shared log. */
  async function openLog<T, In>(options: ControlledLogOptions<T, In>) {
    const { wal, owned, setDisk, close } = await openInRole(role, options)
    const log = internalsOf(owned)!.log as unknown as Log<T, In>
    sharedLogs.set(log, wal)
    return {
      log,
      setDisk,
      close,
      resume: () => owned.resume(),
      truncateAfter: (index: number) => owned.truncateAfter(index),
      truncateBefore: (index: number) => owned.truncateBefore(index),
    }
  }
  const writable = (log: object, options?: StreamInputOptions) => sharedLogs.get(log)!.writable(options)

  writableSuite(openLog, writable)
  streamInputSuite(openLog, writable)
})
