import { History, type State } from './history.js'
import type { ViewPlan } from './plan.js'
import { Releases } from './releases.js'

/** What the steps have done to the log and its views. It outlasts each process and machine. */
export class Model {
  readonly history = new History()
  readonly releases = new Releases()
  /** The views whose newest snapshot a step has made unusable. The log may lack what an older one needs. */
  readonly endangered = new Set<string>()
  /** Whether retention or truncateBefore() may have deleted the first entries. */
  mayBeTrimmed = false
  /** Whether compact() has followed the deletion of a key. */
  mayBeErased = false

  /** Whether the view may refuse to start with this error. */
  explainsLoss(view: string, code: string): boolean {
    if (!this.endangered.has(view)) return false
    if (code === 'WAL_ERASED') return this.mayBeErased
    return this.mayBeTrimmed && (code === 'WAL_TRUNCATED' || code === 'WAL_INDEX_OUT_OF_RANGE')
  }

  /**
   * A view that is added again begins with the totals before `firstIndex`, so that one history judges every view.
   * Any other view begins with nothing, and is wrong unless it gets every entry.
   */
  initialState(
    view: ViewPlan,
    revision: number,
    { firstIndex, hasRun }: { firstIndex: number; hasRun: boolean },
  ): State {
    const isNew = !hasRun && this.releases.of(view.name).phase === 'added again'
    const mayLackErased = view.isOnFollower === true || (isNew && this.mayBeErased)
    return { ...this.stateAt(view, isNew ? firstIndex - 1 : 0), revision, mayLackErased }
  }

  stateAt({ name, ballastBytes = 0, isOnFollower }: ViewPlan, index: number): State {
    const { id, hashes, count } = this.history.at(index)!
    const { revision } = this.releases.of(name)
    const ballast = 'x'.repeat(ballastBytes)
    return { id, hashes: { ...hashes }, count, revision, mayLackErased: isOnFollower === true, ballast }
  }
}
