import type { Maintenance } from './maintenance.js'
import type { SnapshotUploader } from './snapshot-uploader.js'
import type { Timeline } from './timeline.js'
import type { Uploader } from './uploader.js'

/** A running upload may be outdated, and the next file corrupt or replaced. A busy log could need new ones forever. */
const CLOSING_SNAPSHOT_ROUNDS = 3

/**
 * A shipper is opening until it has claimed and read its archive. An outage can make that last beyond shipWal(), so both
 * phases answer what the public calls ask. Whatever uploads takes a `Shipping`.
 */
export interface Phase {
  readonly uploader: Pick<Uploader, 'shippedIndex' | 'gapAt' | 'hasReached' | 'refreshError'>
  readonly timeline: Pick<Timeline, 'record'>
  readonly snapshots: Pick<
    SnapshotUploader,
    'problems' | 'pendingViews' | 'unarchivedViews' | 'needsPoint' | 'settled' | 'releaseFiles'
  >
  readonly maintenance: Pick<Maintenance, 'problems' | 'oldestCopyAt'>
  /** Completes the background work for close(). `flush` runs one upload. */
  finish(flush: () => Promise<void>): Promise<void>
}

/** Nothing is known to be archived, and nothing runs in the background. */
export const OPENING: Phase = {
  uploader: {
    refreshError: undefined,
    shippedIndex: () => 0,
    gapAt: () => undefined,
    hasReached: () => false,
  },
  timeline: { record() {} },
  snapshots: {
    problems: [],
    pendingViews: [],
    unarchivedViews: [],
    needsPoint: false,
    async settled() {},
    releaseFiles() {},
  },
  maintenance: { problems: [], oldestCopyAt: undefined },
  async finish() {},
}

/** The parts that work on a claimed archive. */
export class Shipping implements Phase {
  readonly uploader: Uploader
  readonly snapshots: SnapshotUploader
  readonly maintenance: Maintenance
  /** finish() waits for the current refresh. If the next one could begin, that wait might never end. */
  #mayBeginRefresh = true

  constructor(uploader: Uploader, snapshots: SnapshotUploader, maintenance: Maintenance) {
    this.uploader = uploader
    this.snapshots = snapshots
    this.maintenance = maintenance
  }

  get timeline(): Timeline {
    return this.uploader.timeline
  }

  /** Must be called between uploads. */
  scheduleRefresh(): void {
    if (this.#mayBeginRefresh || this.uploader.isRefreshing) this.uploader.scheduleRefresh()
  }

  async finish(flush: () => Promise<void>): Promise<void> {
    const { uploader, snapshots, maintenance } = this
    this.#mayBeginRefresh = false
    while (uploader.isRefreshing) await flush()
    for (let round = 0; round < CLOSING_SNAPSHOT_ROUNDS && snapshots.pendingViews.length > 0; round++) {
      await snapshots.settled()
      await flush()
    }
    await maintenance.run()
  }
}
