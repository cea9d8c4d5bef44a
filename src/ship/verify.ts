import { checkArgument, checkOptions, rules } from '../core/validate.js'
import { systemClock } from '../util/clock.js'
import { Archive, archiveRules, hasEntries, storeRule } from './archive.js'
import { type Loss, lossesInPlan, planRestore, unrepairedLosses } from './plan.js'
import type { ArchiveStore } from './store.js'
import { prefetch, wrapStoreError } from './store-client.js'
import type { ArchiveFinding, ArchiveReport, VerifyArchiveOptions } from './types.js'

/**
 * Checks that the retained objects are present and intact and that the newest state is complete. Changes nothing and is
 * safe to run beside a shipper.
 *
 * @throws `WAL_NOT_FOUND` if nothing was shipped, `WAL_CORRUPT` if no restore point is readable, `WAL_MISMATCH` for a
 * wrong key, `WAL_IO`
 */
export async function verifyArchive(store: ArchiveStore, options: VerifyArchiveOptions = {}): Promise<ArchiveReport> {
  checkArgument('verifyArchive()', 'store', store, storeRule)
  checkOptions('verifyArchive()', options, { ...archiveRules, full: rules.boolean, onProgress: rules.function })
  const archive = new Archive(store, { ...options, clock: systemClock })
  try {
    await archive.refresh()
    const { lastSequence } = archive
    const totals = await readObjects(archive, options)
    return { ...(await archive.withRetry(() => summarize(archive, lastSequence))), ...totals }
  } catch (error) {
    throw wrapStoreError(store, error)
  }
}

type Totals = Pick<ArchiveReport, 'objects' | 'bytes' | 'segments'>

/** Reads every listed object. The archive records the unreadable ones as holes. */
async function readObjects(archive: Archive, { full, onProgress }: VerifyArchiveOptions): Promise<Totals> {
  const { lastSequence } = archive
  const objects = archive.objects.length
  const total = archive.objects.reduce((sum, { bytes }) => sum + bytes, 0)
  const segments = new Set<string>()

  // A retry continues after the last object that was read.
  let next = 0
  let done = 0
  await archive.withRetry(async () => {
    const results = prefetch(archive.range(next, lastSequence), archive.concurrency, async object => ({
      object,
      extents: (await archive.read(object, full ? 'all' : 'metadata')).extents,
    }))
    for await (const { object, extents } of results) {
      for (const { segment } of extents) segments.add(segment.salt)
      next = object.last + 1
      done = Math.min(total, done + object.bytes)
      onProgress?.({ done, total, unit: 'bytes' })
    }
  })

  return { objects, bytes: total, segments: segments.size }
}

async function summarize(archive: Archive, lastSequence: number): Promise<Omit<ArchiveReport, keyof Totals>> {
  const point = await archive.newestPoint(lastSequence)
  const expired = archive.objects[0]!.first > archive.firstSequence

  const losses = new Map<string, Loss>()
  for (const hole of archive.holes())
    if (hole.kind === 'corrupt') losses.set(hole.name, { hole, firstIndex: 1, lastIndex: 0 })
  // Losing the oldest objects only shortens the window, unless the newest state needs them.
  for (const loss of await unrepairedLosses(archive))
    if (!expired || loss.hole.first > archive.firstSequence) losses.set(loss.hole.name, loss)
  for (const loss of lossesInPlan(archive, await planRestore(archive, point))) losses.set(loss.hole.name, loss)

  const findings = [...losses.values()]
    .sort((a, b) => a.hole.first - b.hole.first)
    .map(
      ({ hole, ...range }): ArchiveFinding => ({
        kind: hole.kind,
        object: hole.name,
        ...(hasEntries(range) && range),
        message: archive.describe(hole, range),
      }),
    )

  return {
    ok: findings.length === 0,
    findings,
    logId: archive.logId,
    generation: point.generation,
    firstIndex: point.firstIndex,
    lastIndex: point.end.lastIndex,
    oldestAt: await archive.oldestTime(),
    newestAt: point.time,
    oldestCopyAt: (await archive.oldestCopyTime()) ?? point.time,
    expired,
  }
}
