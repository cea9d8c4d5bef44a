import type { SimulatedFileSystem } from '../../../../src/extensions/testing/index.js'
import { folderOf, readSnapshots } from './files.js'
import { History, type State } from './history.js'
import type { ViewPlan } from './plan.js'

/** What the steps have done to the log and its views. It outlasts each process and machine. */
export class Model {
  readonly history = new History()
  readonly revisions = new Map<string, number>()
  /** The views whose newest snapshot a step has made unusable. The log may lack what an older one needs. */
  readonly endangered = new Set<string>()
  /** Whether retention or truncateBefore() may have deleted the first entries. */
  mayBeTrimmed = false
  /** Whether compact() has followed the deletion of a key. */
  mayBeErased = false

  revisionOf(view: string): number {
    return this.revisions.get(view) ?? 0
  }

  /** Whether the view may refuse to start with this error. */
  explainsLoss(view: string, code: string): boolean {
    if (!this.endangered.has(view)) return false
    if (code === 'WAL_ERASED') return this.mayBeErased
    return this.mayBeTrimmed && (code === 'WAL_TRUNCATED' || code === 'WAL_INDEX_OUT_OF_RANGE')
  }

  /** A new revision is built from the entries that are left, and so is a view that the log knows nothing of. */
  initialState(view: ViewPlan, revision: number, fileSystem: SimulatedFileSystem): State {
    const isNewRevision = readSnapshots(fileSystem, folderOf(view)).some(stored => stored.revision !== revision)
    return this.stateAt(view, 0, { mayLackErased: isNewRevision && this.mayBeErased })
  }

  stateAt({ ballastBytes = 0, isOnFollower }: ViewPlan, index: number, { mayLackErased = false } = {}): State {
    const { id, hashes, count } = this.history.at(index)!
    const ballast = 'x'.repeat(ballastBytes)
    return { id, hashes: { ...hashes }, count, mayLackErased: mayLackErased || isOnFollower === true, ballast }
  }
}
