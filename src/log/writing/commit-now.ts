import { WalError } from '../../core/errors.js'
import type { SyncPolicy } from '../../core/options.js'
import { isFileTooBig, isNoSpace } from '../../file-system/errno.js'
import { runSync } from '../../file-system/io-task.js'
import type { SegmentEnd } from '../../segments/model/segment.js'
import { BouncePoolExhausted } from '../../segments/writing/bounce.js'
import { wasRefusedSpace } from '../../segments/writing/reserve.js'
import type { SegmentStore } from '../../segments/writing/segment-store.js'
import { commitInProgress } from '../reading/errors.js'
import type { CommitWriter } from './commit-writer.js'
import type { PendingCommit } from './pending-commit.js'
import type { Syncs } from './syncs.js'
import type { WorkQueue } from './work-queue.js'

/** What a commit that blocks needs of the committer. */
export interface CommitNowHost {
  readonly store: SegmentStore
  readonly sync: SyncPolicy
  readonly queue: WorkQueue
  readonly syncs: Syncs
  /** Throws the breach of a rule. */
  assertHead(head: PendingCommit): void
  conclude(commits: readonly PendingCommit[], ends: readonly SegmentEnd[]): void
  readonly writer: CommitWriter
  /** The log has no space. */
  pause(cause: unknown): void
  /** The log has failed; returns the error all get. */
  fail(error: unknown, doing: string): WalError
  /** What an append gets now; undefined while it is accepted. */
  refusal(): WalError | undefined
  /** Runs in a later turn, behind what is accepted. */
  between(run: () => Promise<void>): Promise<void>
  rotate(): Promise<unknown>
}

/** The last commit of the queue, which is one entry that nobody was told of yet. */
export interface OwnCommit {
  commit: PendingCommit
  /** Takes the entry back: its index is given out again. */
  takeBack: () => void
}

/**
 * Commits everything accepted, in this turn of the event loop: as the committer does with the head of its queue, by calls that block.
 * Called only while the committer rests. What the disk refuses is taken back as if it had never been accepted, so that an error other
 * than WAL_FAILED always says that nothing was stored.
 */
export function commitNow(own: OwnCommit, host: CommitNowHost): void {
  const commits = [...host.queue.works] as PendingCommit[]
  const ends = write(host, commits, own)
  try {
    const end = ends.at(-1)!.offset
    if (host.sync.kind === 'always') runSync(host.syncs.timing(host.store.syncing(end)))
    runSync(host.store.own.assertingIfDue())
  } catch (error) {
    throw host.fail(error, 'syncing')
  }
  const failure = host.refusal()
  if (failure !== undefined) throw failure
  try {
    host.conclude(commits, ends)
  } catch (error) {
    throw host.fail(error, 'writing')
  }
}

function write(host: CommitNowHost, commits: readonly PendingCommit[], own: OwnCommit): SegmentEnd[] {
  const { store, writer } = host
  if (writer.outgrows(commits)) {
    giveBack(host, own)
    later(host, () => writer.makeReady(commits))
    throw commitInProgress(store.directory)
  }
  try {
    host.assertHead(commits[0]!)
    runSync(store.own.assertingIfDue())
    return runSync(store.writing(commits))
  } catch (error) {
    const mayTryAgain = isNoSpace(error) || error instanceof BouncePoolExhausted
    if (!mayTryAgain) throw host.fail(error, 'writing')
    throw refused(host, error, own)
  }
}

/** The entry is taken back where none of it is left; else it is held, as those of append are. */
function refused(host: CommitNowHost, error: unknown, { commit, takeBack }: OwnCommit): WalError {
  host.writer.isUnfinished = true
  try {
    runSync(host.store.removingRefused())
  } catch (cause) {
    if (!wasRefusedSpace(cause)) return host.fail(cause, 'cutting off an unfinished commit')
    host.pause(error)
    return stillHeld(commit.firstIndex, host.refusal())
  }
  giveBack(host, { commit, takeBack })
  return refusal(host, error, commit)
}

/** As if the entry had never been accepted. */
function giveBack({ queue }: CommitNowHost, { commit, takeBack }: OwnCommit): void {
  queue.drop(commit)
  takeBack()
  commit.release()
}

function stillHeld(index: number, cause: unknown): WalError {
  const message = `There is no space for entry ${index}, nor to take it back. It stays accepted and is written once there is some; waitForCommit(${index}) tells how it ends.`
  return new WalError('WAL_OUTCOME_UNKNOWN', message, { cause, index })
}

function refusal(host: CommitNowHost, error: unknown, { bytes }: PendingCommit): WalError {
  const { store, queue } = host
  const mayRotate = isFileTooBig(error) && !store.active.isEmpty
  if (isNoSpace(error) && !mayRotate) {
    // Nobody waits for anything: what shows whether there is space again is to try it out.
    if (queue.isEmpty) later(host, () => store.assertSpace(bytes))
    host.pause(error)
    return host.refusal()!
  }
  later(host, async () => void (mayRotate && (await host.rotate())))
  return commitInProgress(store.directory)
}

/** Whoever waits for this waits for the queue; a failure is everybody's. */
function later(host: CommitNowHost, run: () => Promise<void>): void {
  host.between(run).catch(() => undefined)
}
