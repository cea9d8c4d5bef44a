/** The commits in the queue stand still behind a gate, or while they lack space, whether retention is at work or not. */
export type Obstacle = 'gate' | 'space'

interface TaskRule {
  /**
   * A wait leaves the commit open, and later commits may be stored before it. Work and delays close the commit. A delay
   * stores nothing, so flush() and sync() pass it in a paused log.
   */
  readonly role: 'wait' | 'work' | 'delay'
  /** A queued task overtakes the commits when they meet one of these. Otherwise it waits with them. */
  readonly passes: readonly Obstacle[]
  /** If the commits already stand still at the call, for either reason, the task runs at once. */
  readonly isUrgent?: true
  /** If the write just before it has filled the log, the task still runs. Otherwise it would hold up flush() and sync(). */
  readonly runsBeforePause?: true
}

const RULES = {
  flush: { role: 'wait', passes: [], runsBeforePause: true },
  sync: { role: 'wait', passes: [], runsBeforePause: true },
  /** syncCommitted(). Checkpoints need it, and both a gate and retention can wait for a checkpoint. */
  'sync-committed': { role: 'wait', passes: ['gate', 'space'], isUrgent: true, runsBeforePause: true },
  /** writeAfter(). */
  gate: { role: 'delay', passes: [], runsBeforePause: true },
  /** Keeps a full log paused while no entry is waiting. */
  room: { role: 'delay', passes: [] },
  /** rotate(), which a log that is already paused refuses. */
  rotation: { role: 'work', passes: [], runsBeforePause: true },
  /** A rotation for compact() or close(). compact() blocks compression, for which a write may be waiting. */
  seal: { role: 'work', passes: ['space'], isUrgent: true, runsBeforePause: true },
  /** truncateAfter() or reset(). It blocks appends, and only it may free space, so a wait could deadlock. A pause rejects it. */
  barrier: { role: 'work', passes: [] },
  /** truncateBefore(), if `mayPass`. If it passed a gate, power loss could lose the snapshot that precedes it. */
  'head-truncation': { role: 'work', passes: ['space'] },
  /** Retention, rewrites, and whatever else must not wait for space because it may free some. */
  maintenance: { role: 'work', passes: ['space'], isUrgent: true },
  /** JetStream: a control record, or the pause for a hold. */
  control: { role: 'work', passes: [] },
} satisfies Record<string, TaskRule>

export type TaskKind = keyof typeof RULES

/** The kinds of tasks in a writer's queue, and what each does when the commits before it cannot be written. */
export const TASK_RULES: Readonly<Record<TaskKind, TaskRule>> = RULES
