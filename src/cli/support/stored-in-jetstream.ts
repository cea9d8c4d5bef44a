import { WalError } from '../../common/errors.js'
import { internalsOf } from '../../common/internals.js'
import type { Encoding } from '../../common/types/entries.js'
import type { WalFollower } from '../../common/types/log.js'
import type { Problem } from '../../common/types/reports.js'
import { needsRepair } from '../../extensions/admin/findings.js'
import { inspectWal } from '../../extensions/admin/inspect.js'
import type { WriterAnswer } from '../../extensions/admin/writer-answer.js'
import { backupFollower } from '../../extensions/jetstream/backup.js'
import { connectToLog } from '../../extensions/jetstream/connect.js'
import { followJetStreamWal } from '../../extensions/jetstream/follow.js'
import { framesOf, inspectStream, listSnapshots } from '../../extensions/jetstream/inspect.js'
import { restoreToStream } from '../../extensions/jetstream/restore.js'
import { askWriter } from '../../extensions/jetstream/writer-health.js'
import { verifyWal } from '../../integrity/verify.js'
import { abortable } from '../../util/abort.js'
import { shellWord } from '../../util/printable.js'
import { withClosing } from '../../util/promises.js'
import { logger, openReader } from './open.js'
import { UsageError } from './run.js'

const REFERENCE = 'walrus-wal/docs/reference/jetstream.md'

const NEXT_STEPS: Partial<Record<Problem['kind'], string>> = {
  silent: `Check that a host runs and reaches NATS, and read its logs. A host that starts takes over by itself. See ${REFERENCE}#failover-and-takeover`,
  failed: `Check the NATS servers, and restart the host. See ${REFERENCE}#failover-and-takeover`,
  'disk-full': `Raise the limit in NATS, but purge nothing. Writes resume by themselves. See ${REFERENCE}#storage-limits`,
  corrupt: `Run "walrus-wal verify", which changes nothing. The other servers may be intact. See ${REFERENCE}#a-damaged-server`,
  'lost-view': `If the writer still runs the view, do not stop it. Delete nothing. See ${REFERENCE}#recovering-a-view`,
}

/** A `StoredLog` that cannot fence a program: only restore() opens a writer, and it refuses a log that a program has. */
export async function inJetStream(location: string, signal: AbortSignal) {
  const { connection, name, options, close } = await connectToLog(location)
  const follow = <T = Buffer>(encoding?: Encoding<never, T>): Promise<WalFollower<T>> =>
    followJetStreamWal(connection, name, { ...options, encoding: encoding!, logger, signal })
  const read = async <R>(use: (follower: WalFollower<Buffer>) => Promise<R>) =>
    withClosing(await follow(), follower => abortable(use(follower), signal))
  // A command asks once, so that all of its output describes the same answer.
  let answer: Promise<WriterAnswer> | undefined
  const askOnce = () => (answer ??= read(follower => askWriter(framesOf(follower))))
  return {
    location,
    follow,
    encodingName: () => read(async follower => framesOf(follower).state.control.encoding),
    inspect: () => askOnce().then(({ writer }) => read(follower => inspectStream(follower, writer))),
    writerReport: async () => (await askOnce()).report,
    writerProblem: async () => (await askOnce()).problem,
    askWriter: (follower: WalFollower<unknown>) => askWriter(framesOf(follower)),
    nextStep: ({ kind }: Problem) => NEXT_STEPS[kind],
    snapshots: () => read(listSnapshots),
    hasView: async (wanted: string) => (await read(listSnapshots)).some(({ view }) => view === wanted),
    verify: (verifyOptions: object) => read(follower => follower.verify(verifyOptions)),
    backup: async (to: string, backupOptions: object) =>
      withClosing(await follow(), follower =>
        backupFollower({ internals: internalsOf(follower)!, frames: framesOf(follower) }, to, backupOptions),
      ),
    async restore(directory: string, given: object) {
      const { encoding: encodingName, writer } = await inspectWal(directory)
      if (['open', 'paused', 'failed'].includes(writer.state))
        throw new WalError(
          'WAL_LOCKED',
          `Stop the writer of ${directory} first, or its later entries would stay behind.`,
        )
      if (writer.state === 'unknown')
        throw new WalError(
          'WAL_LOCKED',
          `${directory} was not closed, and its writer may still run on another machine. Stop it first. If it has crashed, run "walrus-wal backup" on the directory, and restore that backup.`,
        )
      await assertReadable(directory, signal)
      return withClosing(await openReader(directory), from =>
        restoreToStream(from, { connection, name }, { ...options, ...given, encodingName, logger }),
      )
    },
    async openForCheckpoints(forceUnlock?: boolean) {
      if (forceUnlock) throw new UsageError('--force-unlock applies only to a directory. Run this again without it.')
      return follow()
    },
    close,
  }
}

/** A restore that failed at a damaged entry would occupy the log's name, which the restore of an older backup then needs. */
async function assertReadable(directory: string, signal: AbortSignal): Promise<void> {
  const { findings } = await verifyWal(directory, { signal })
  const damage = findings.find(needsRepair)
  if (damage !== undefined) {
    const message = `${damage.message} Nothing was restored. Restore another backup, or run "walrus-wal verify ${shellWord(directory)}" for details.`
    throw new WalError('WAL_CORRUPT', message)
  }
  const gap = findings.find(({ kind }) => kind === 'gap')
  if (gap !== undefined)
    throw new WalError('WAL_UNSUPPORTED', `${gap.message} JetStream cannot store a gap, so nothing was restored.`)
}
