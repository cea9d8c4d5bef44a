import type { Break } from '../../helpers/breaks.js'

/** A bug that the drill must find, and the alarm that shows it. */
export interface Control extends Break {
  alarm: RegExp
}

const BACKUP = 'src/segments/backup/backup.ts'
const SNAPSHOTS = 'src/segments/snapshots/open-snapshots.ts'

export const CONTROLS: Control[] = [
  {
    name: 'opens the snapshots after it has copied the segments',
    file: BACKUP,
    from: 'await copySnapshots(job.fs, snapshots,',
    to: 'await snapshots.check(); await copySnapshots(job.fs, captured.snapshots = new OpenSnapshots(job.fs, job.source),',
    alarm: /has no snapshot that fits/,
  },
  {
    name: 'reads the holds after it has opened the snapshots',
    file: BACKUP,
    from: 'snapshots = new OpenSnapshots(fs, job.source)',
    to: 'snapshots = new OpenSnapshots(fs, job.source); checkpoints = await readCheckpoints(job)',
    alarm: /a hold is ahead/,
  },
  {
    name: 'does not sync a snapshot',
    file: SNAPSHOTS,
    from: 'await target.sync()',
    to: '',
    alarm: /is unusable/,
  },
  {
    name: "does not sync a view's folder",
    file: SNAPSHOTS,
    from: 'await syncDirectory(this.#fs, to)',
    to: '',
    alarm: /has no snapshot that fits|a hold is ahead/,
  },
]
