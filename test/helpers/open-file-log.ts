import { WalImpl } from '../../src/api/wal.js'
import { CheckpointDirectory } from '../../src/consumers/checkpoint-directory.js'
import { Consumers } from '../../src/consumers/consumers.js'
import { resolveOptions } from '../../src/core/options.js'
import { sizes } from '../../src/core/tuning.js'
import type { Wal, WalOptions } from '../../src/core/types.js'
import { verifyOpenLog } from '../../src/integrity/verify-open-log.js'
import { FileLog } from '../../src/log/file-log.js'
import { openStore } from '../../src/segments/recovery/open-store.js'
import { Reserve } from '../../src/segments/writing/reserve.js'
import { systemClock } from '../../src/util/clock.js'
import type { ControlledLogOptions } from '../contract/controlled-log.js'
import type { OpenWal } from '../contract/rxjs-suite.js'
import { DiskSwitch } from './disk-switch.js'
import { emptyDisk, storeContext } from './store.js'

/** The suites' way to the real log, on a simulated disk; also to the Wal around it. */
export const openFileLog: OpenWal = async <T, In>(given: ControlledLogOptions<T, In> & WalOptions) => {
  const fs = await emptyDisk()
  const options = resolveOptions<In, T>({ segmentMaxBytes: 1 << 16, ...given }, given.encoding)
  const { store, report } = await openStore(
    storeContext(fs, {
      logger: options.logger,
      format: options.format,
      encoding: options.encoding.name,
      startIndex: options.startIndex,
      io: options.io,
      preallocation: { ...sizes.preallocation, segmentMaxBytes: options.segmentMaxBytes },
      limits: { maxEntryBytes: options.maxEntryBytes, maxBatchBytes: options.maxBatchBytes },
      reserve: new Reserve({ fs, directory: '/log', bytes: options.reserveBytes, logger: options.logger }),
    }),
  )
  let log: FileLog<In, T> | undefined
  const wal = new WalImpl<T, In>({
    recoveryReport: report,
    transaction: { ...options.transaction, maxBatchBytes: options.maxBatchBytes },
    createLog: events => {
      const made = new FileLog({
        fs,
        clock: systemClock,
        store,
        options,
        tuning: sizes,
        release: async () => {},
        events,
      })
      log = made
      const consumers = new Consumers({
        log: made,
        history: store,
        clock: systemClock,
        store: new CheckpointDirectory(fs, '/log/consumers'),
        storeIn: own => new CheckpointDirectory(fs, own),
      })
      return { log: made, verify: asked => verifyOpenLog(fs, systemClock, made, asked), consumers }
    },
  })
  if (log === undefined) throw new Error('the Wal has made no log')
  const opened = log
  const disk = new DiskSwitch(fs)
  return {
    log: opened,
    wal: wal as unknown as Wal<T, In>,
    setDisk: state => disk.set(state),
    resume: () => opened.resume(),
    truncateAfter: index => opened.truncateAfter(index),
    truncateBefore: index => opened.truncateBefore(index),
    close: () => opened.close(),
  }
}
