import type { SharedWait } from '../../util/waiters.js'
import type { QueuedCommit } from './queued-commit.js'
import { type Obstacle, TASK_RULES, type TaskKind } from './task-kind.js'

/** An operation that runs between commits, such as a sync, a rotation or a truncation. */
export interface Task {
  kind: TaskKind
  run: () => Promise<void>
  done: SharedWait
  /** While this returns false, the task overtakes nothing. */
  mayPass?: (() => boolean) | undefined
}

export function isTask(item: QueuedCommit | Task): item is Task {
  return 'run' in item
}

export function isWait(item: QueuedCommit | Task): boolean {
  return isTask(item) && TASK_RULES[item.kind].role === 'wait'
}

/** A FIFO queue of commits and tasks. Urgent tasks run first, and also run while the log is paused. */
export class WorkQueue<Commit extends QueuedCommit> {
  readonly #items: (Commit | Task)[] = []
  readonly #urgent: Task[] = []

  /** All items except urgent tasks. An item stays in the queue while it runs. */
  get items(): readonly (Commit | Task)[] {
    return this.#items
  }

  get head(): Commit | Task | undefined {
    return this.#items[0]
  }

  get isBarrierNext(): boolean {
    return this.head !== undefined && isTask(this.head) && this.head.kind === 'barrier'
  }

  get hasUrgent(): boolean {
    return this.#urgent.length > 0
  }

  push(item: Commit | Task): void {
    this.#items.push(item)
  }

  pushUrgent(task: Task): void {
    this.#urgent.push(task)
  }

  next(mayWrite: boolean): Commit | Task | undefined {
    return this.#urgent[0] ?? (mayWrite ? this.#items[0] : undefined)
  }

  /** Removes a completed item, unless the queue was cleared while it ran. A commit may have passed some waits. */
  done(item: Commit | Task): void {
    if (this.#urgent[0] === item) this.#urgent.shift()
    else if (this.#items[0] === item) this.#items.shift()
    else if (this.#items.includes(item)) this.#items.splice(this.#items.indexOf(item), 1)
  }

  /** Turns every task that passes the obstacle into an urgent one. */
  promoteTasks(obstacle: Obstacle): void {
    const passes = ({ kind, mayPass }: Task) => TASK_RULES[kind].passes.includes(obstacle) && (mayPass?.() ?? true)
    for (const task of takeTasks(this.#items, passes)) this.#urgent.push(task)
  }

  /** Turns the tasks at the head that run before a pause into urgent ones. None of them may be running. */
  promoteLeading(): void {
    while (this.head !== undefined && isTask(this.head) && TASK_RULES[this.head.kind].runsBeforePause)
      this.#urgent.push(this.#items.shift() as Task)
  }

  /** Searches from the end, because most waits are for the newest entries. */
  findCommit(index: number): Commit | undefined {
    return this.#items.findLast(
      (item): item is Commit => !isTask(item) && item.firstIndex <= index && index <= item.lastIndex,
    )
  }

  /** Completes the syncs that need none of the queued commits. Only for a running task that has just synced. */
  resolveCommittedSyncs(): void {
    const urgent = takeTasks(this.#urgent, ({ kind }) => kind === 'sync-committed' || kind === 'sync')
    const queued = takeTasks(this.#items, ({ kind }) => kind === 'sync-committed')
    for (const task of [...urgent, ...queued]) task.done.resolve()
  }

  /** Removes the barrier that is queued or running, if there is one. */
  takeBarrier(): Task | undefined {
    return takeTasks(this.#items, ({ kind }) => kind === 'barrier')[0]
  }

  rejectItems(reason: unknown): void {
    for (const item of this.#items.splice(0)) {
      if (isTask(item)) item.done.reject(reason)
      else {
        item.reject(reason)
        item.release()
      }
    }
  }

  rejectUrgent(reason: unknown): void {
    for (const task of this.#urgent.splice(0)) task.done.reject(reason)
  }
}

/** Removes the tasks that qualify from the list, and returns them. */
function takeTasks(list: (QueuedCommit | Task)[], qualifies: (task: Task) => boolean): Task[] {
  const tasks = list.filter(isTask).filter(qualifies)
  for (const task of tasks) list.splice(list.indexOf(task), 1)
  return tasks
}
