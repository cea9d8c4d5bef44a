// What the page can show of a log that no follower can read, for example because a segment's header is damaged.

import type { FileSystem } from '../../common/backend/file-system.js'
import type { VerifyOptions, VerifyReport } from '../../common/types/reports.js'
import { verifyWal } from '../../integrity/verify.js'
import { readCatalog } from '../../segments/catalog/load.js'
import { systemClock } from '../../util/clock.js'
import type { InspectedLog } from './source.js'
import type { SegmentReport } from './state.js'
import type { Verification } from './verification.js'

export interface UnreadableLog {
  readonly directory: string
  /** Undefined if the log is not stored in files. */
  readonly fs: FileSystem | undefined
  readonly problem: string
  readonly verify: (options: VerifyOptions) => Promise<VerifyReport>
}

export interface UnreadableConfig {
  log: UnreadableLog
  verification: Verification
}

/** The follower belongs to the application, so the inspector cannot open another. */
export function failedFollower({ reader, fs }: InspectedLog, cause: string): UnreadableLog {
  const { directory } = reader
  return {
    directory,
    fs,
    problem: `Restart the inspector with a new follower. This one has failed: ${cause}`,
    verify: options => (fs ? verifyWal(directory, { ...options, fileSystem: fs }) : reader.verify(options)),
  }
}

/** The response of `api/state`. */
export async function unreadableState(config: UnreadableConfig): Promise<object> {
  const { log, verification } = config
  return {
    ok: false,
    isUnreadable: true,
    reasons: [log.problem],
    now: systemClock.now(),
    directory: log.directory,
    samples: [],
    generation: '',
    verification: verification.report(log.fs && log.directory),
    // The problem already says why a directory cannot be listed.
    segments: await segmentFiles(config).catch(() => []),
  }
}

/** Uses only the names and sizes of the files, so the end of the newest segment is unknown. */
async function segmentFiles({ log: { fs, directory }, verification }: UnreadableConfig) {
  if (fs === undefined) return []
  const { segments } = await readCatalog(fs, directory)
  const reports: Partial<SegmentReport>[] = []
  for (const [position, { name, id, firstIndex }] of segments.entries()) {
    const path = `${directory}/${name}`
    const next = segments[position + 1]
    const end = next?.id === id + 1 && { lastIndex: next.firstIndex - 1, entries: next.firstIndex - firstIndex }
    const bytes = (await fs.stat(path))?.size ?? 0
    const findings = verification.kindsIn({ path, firstIndex })
    reports.push({ id, path, firstIndex, ...end, bytes, sealed: next !== undefined, findings })
  }
  return reports
}
