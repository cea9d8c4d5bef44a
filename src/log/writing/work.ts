import { sizes } from '../../core/tuning.js'
import type { Deferred } from './deferred.js'
import type { PendingCommit } from './pending-commit.js'

/** Something that must happen between two commits. */
export interface Task {
  kind: 'task'
  run: () => Promise<void>
  done: Deferred<void>
  /** Whether it may be done before what stands in front of it, should that have to wait for space. Default: no. */
  mayOvertake: (() => boolean) | undefined
}

/** What the committer does, one thing after the other. */
export type Work = PendingCommit | Task

export function isTask(work: Work): work is Task {
  return 'kind' in work
}

/**
 * The commit at the head of the queue, and of those behind it that are complete too and go to the same segment as many as make
 * half of them: whoever waits for the first half brings new entries while the second is being written.
 */
export function writtenTogether(
  head: PendingCommit,
  queue: readonly Work[],
  filling: PendingCommit | undefined,
): PendingCommit[] {
  const commits = [head]
  let bytes = head.bytes
  for (let i = 1; i < queue.length; i++) {
    const work = queue[i]!
    if (isTask(work) || work === filling || work.rotateBefore) break
    bytes += work.bytes
    if (bytes > 2 * sizes.writeMaxBytes) break
    commits.push(work)
  }
  return commits.slice(0, Math.ceil(commits.length / 2))
}
