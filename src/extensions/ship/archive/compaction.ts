/*
 * Compaction concatenates small objects, so that a restore does not need one request per shipping interval. It keeps
 * every restore point.
 *
 * 1. Download an aligned block of 16, 256 or 4,096 sequence numbers and upload it as one object.
 * 2. Read that object back.
 * 3. Delete the sources in order, except claims.
 *
 * After a crash in between, readers prefer the wider object and the next prune deletes the sources. Alignment ensures
 * that the results of competing or delayed compactions never overlap partially.
 */

import { prefetch } from '../stores/store-client.js'
import { type Archive, BLOCK_WIDTHS, type LoadedObject, type ObjectRef, objectRef } from './archive.js'
import type { Extent } from './object.js'

export interface CompactionLimits {
  maxBytes: number
  /**
   * An object is pruned only as a whole, so its segment bytes must not span much of the retention window. Uploads without
   * any, such as those of an idle log's restarts, do not count.
   */
  maxSpanMs: number
}

/** Compacts the blocks that end at the sequence number `last`. */
export async function compact(archive: Archive, last: number, limits: CompactionLimits): Promise<void> {
  for (const width of BLOCK_WIDTHS.filter(width => last % width === 0)) {
    const sources = await archive.withRetry(() => merge(archive, last - width + 1, last, limits))
    await archive.delete(sources)
  }
}

/** Returns the objects that were replaced. */
async function merge(
  archive: Archive,
  first: number,
  last: number,
  { maxBytes, maxSpanMs }: CompactionLimits,
): Promise<ObjectRef[]> {
  const sources = archive.range(first, last)
  const covered = sources.reduce((sum, source) => sum + source.last - source.first + 1, 0)
  if (sources.length < 2 || covered !== last - first + 1) return []
  if (sources.reduce((sum, { bytes }) => sum + bytes, 0) > maxBytes) return []

  const loaded: LoadedObject[] = []
  let rawBytes = 0
  let startTime: number | undefined
  for await (const object of prefetch(sources, archive.concurrency, source => archive.read(source, 'all'))) {
    const { payloadBytes, metadataBytes, time } = object.header
    rawBytes += payloadBytes + metadataBytes
    if (rawBytes > maxBytes || (payloadBytes > 0 && time - (startTime ?? time) > maxSpanMs)) return []
    if (payloadBytes > 0) startTime ??= object.points[0]?.time
    loaded.push(object)
  }
  const bytes = await archive.codec.encode(
    { ...loaded.at(-1)!.header, first, firstIndex: loaded[0]!.header.firstIndex },
    { extents: coalesce(loaded.flatMap(({ extents }) => extents)), points: loaded.flatMap(({ points }) => points) },
    Buffer.concat(loaded.map(({ payload }) => payload)),
  )
  const merged = objectRef(first, last, bytes.length)
  await archive.client.put(merged.name, bytes)
  if (!(await archive.client.get(merged.name, bytes.length))?.equals(bytes)) {
    await archive.refresh()
    return []
  }
  archive.add(merged)
  return sources
}

function coalesce(extents: readonly Extent[]): Extent[] {
  const result: Extent[] = []
  for (const extent of extents) {
    const previous = result.at(-1)
    if (
      previous?.segment.salt === extent.segment.salt &&
      previous.end.offset === extent.start &&
      previous.epoch.id === extent.epoch.id &&
      extent.stubsBefore === undefined
    )
      Object.assign(previous, { end: extent.end, tentative: extent.tentative })
    else result.push({ ...extent })
  }
  return result
}
