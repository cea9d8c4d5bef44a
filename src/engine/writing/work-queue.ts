import { type Deferred, SharedWait } from '../../util/waiters.js'
import type { QueuedCommit } from './queued-commit.js'

/** An operation that runs between commits, such as a sync, a rotation or a truncation. */
export interface Task {
  run: () => Promise<void>
  done: Omit<Deferred<void>, 'promise'>
  /** The log calls this when it pauses. If it is true, the task runs ahead of the commits that are waiting for space. */
  mayOvertake: (() => boolean) | undefined
}

export function isTask(item: QueuedCommit | Task): item is Task {
  return 'run' in item
}

/** A task that only has to follow the earlier operations, such as a sync. Later entries may be stored before it runs. */
interface Wait extends Task {
  done: SharedWait
}

export function isWait(item: QueuedCommit | Task | undefined): item is Wait {
  return item !== undefined && isTask(item) && item.done instanceof SharedWait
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
    else this.#remove(item)
  }

  #remove(item: Commit | Task): void {
    const at = this.#items.indexOf(item)
    if (at >= 0) this.#items.splice(at, 1)
  }

  /** Turns every task that may overtake, and that qualifies, into an urgent one. */
  promoteTasks(qualifies: (task: Task) => boolean = () => true): void {
    for (const task of this.#items.filter(isTask).filter(task => qualifies(task) && task.mayOvertake?.())) {
      this.#items.splice(this.#items.indexOf(task), 1)
      this.#urgent.push(task)
    }
  }

  /** Turns the tasks at the head into urgent ones, up to the first that does not qualify. None of them may be running. */
  promoteLeading(qualifies: (task: Task) => boolean): void {
    while (this.head !== undefined && isTask(this.head) && qualifies(this.head))
      this.#urgent.push(this.#items.shift() as Task)
  }

  /** Searches from the end, because most waits are for the newest entries. */
  findCommit(index: number): Commit | undefined {
    return this.#items.findLast(
      (item): item is Commit => !isTask(item) && item.firstIndex <= index && index <= item.lastIndex,
    )
  }

  /** Completes the tasks that qualify without running them. The running task must not qualify. */
  resolveTasks(qualifies: (task: Task, isUrgent: boolean) => boolean): void {
    for (const list of [this.#urgent, this.#items]) {
      for (const task of list.filter(isTask).filter(task => qualifies(task, list === this.#urgent))) {
        list.splice(list.indexOf(task), 1)
        task.done.resolve()
      }
    }
  }

  /** Removes a task that is not urgent, wherever it is in the queue. */
  rejectTask(task: Task, reason: unknown): void {
    this.#remove(task)
    task.done.reject(reason)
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
