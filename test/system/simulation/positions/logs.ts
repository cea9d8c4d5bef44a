import type { SharedWal } from '../../../../src/extensions/shared/index.js'
import { shareWith } from '../../../../src/extensions/shared/share.js'
import { followWal, json, openWal, type Wal, type WalFollower } from '../../../../src/index.js'
import { deferred } from '../../../../src/util/waiters.js'
import { SECOND } from '../time.js'
import type { Disk } from '../world/disk.js'
import { Machine, Process } from '../world/processes.js'
import type { Plan } from './plan.js'

export interface Payload {
  id: number
  filler: string
}

export interface Logs {
  wal: Wal<Payload>
  /** The other processes of a shared log learn of an append to `wal` only a moment after its acknowledgment. */
  writer: Pick<SharedWal<Payload>, 'appendEntries'>
  /** What the consumer reads. */
  log: WalFollower<Payload> | SharedWal<Payload>
  /** The log whose ends 'start' and 'end' refer to. A shared log promises those of its owner at the call. */
  bounds: WalFollower<Payload>
  /** Lets `log` notice a truncation. */
  catchUp(): Promise<unknown>
  closeWriter(): Promise<void>
  /** Closes the sockets when the machine crashes. */
  disconnect?(): void
}

export const NAME = 'mailer'
const RETENTION = {
  maxSegments: { maxSegments: 2 },
  deleteConsumed: { deleteConsumed: true, holdForConsumers: [NAME] },
}
const SIZES = { segmentMaxBytes: 16_384, reserveBytes: 32_768, readCacheBytes: 65_536 }
const logger = { debug() {}, info() {}, warn() {}, error() {} }

export async function openLogs(directory: string, plan: Plan, disk: Disk): Promise<Logs> {
  if (plan.remote === 'shared') return shareLog(directory, new Machine(disk))

  const common = { encoding: json<Payload>(), fileSystem: disk.fileSystem, logger }
  const retention = plan.retention && RETENTION[plan.retention]
  const wal = await openWal(directory, { ...common, ...SIZES, retention, sync: plan.sync })
  const log = plan.remote ? await followWal(directory, { ...common, pollIntervalMs: SECOND }) : wal
  return { wal, writer: wal, log, bounds: log, catchUp: () => log.catchUp(), closeWriter: () => wal.close() }
}

async function shareLog(directory: string, machine: Machine): Promise<Logs> {
  const owned = deferred<Wal<Payload>>()
  const options = { encoding: json(), ...SIZES, logger, onOwner: (wal: Wal<Payload>) => owned.resolve(wal) }
  const [first, second] = [new Process(machine), new Process(machine)]
  const owner = (await shareWith(directory, options as never, first)) as SharedWal<Payload>
  const wal = await owned.promise
  const log = (await shareWith(directory, options as never, second)) as SharedWal<Payload>
  return {
    wal,
    writer: log,
    log,
    bounds: wal,
    catchUp: () => log.version('any'),
    closeWriter: () => owner.close(),
    disconnect() {
      first.kill()
      second.kill()
    },
  }
}
