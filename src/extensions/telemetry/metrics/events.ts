import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { canAppend, internalsOf } from '../../../common/internals.js'
import type { DropInfo, WalEvents } from '../../../common/types/events.js'
import type { WalBase } from '../../../common/types/log.js'
import { METRICS, type MetricName } from './list.js'

export interface MetricSink {
  observe(name: MetricName, value: number): void
  count(name: MetricName, by: number): void
}

/** Updates histograms and counters from the log's events. Returns a function that unsubscribes. */
export function recordEvents(wal: WalBase<unknown>, { observe, count }: MetricSink): () => void {
  for (const { name, kind, isSampled } of METRICS) if (kind === 'counter' && !isSampled) count(name, 0)
  const onCommit = ({ firstIndex, lastIndex, bytes, durationMs }: WalEvents['commit'][0]) => {
    const entries = lastIndex - firstIndex + 1
    observe('walrus_commit_entries', entries)
    observe('walrus_commit_bytes', bytes)
    if (durationMs !== undefined) observe('walrus_commit_duration_seconds', durationMs / 1000)
    count('walrus_committed_entries_total', entries)
    count('walrus_committed_bytes_total', bytes)
  }
  const onSync = (message: unknown) => {
    const { directory, durationMs } = message as { directory: string; durationMs: number }
    if (directory === wal.directory) observe('walrus_sync_duration_seconds', durationMs / 1000)
  }
  const counters = {
    rotate: () => count('walrus_rotations_total', 1),
    remove: () => count('walrus_segments_removed_total', 1),
    pause: () => count('walrus_disk_full_errors_total', 1),
    drop: ({ firstIndex, lastIndex }: DropInfo) => count('walrus_dropped_entries_total', lastIndex - firstIndex + 1),
    fail: () => count('walrus_failures_total', 1),
  } as const
  const onRefusal = () => count('walrus_refused_calls_total', 1)
  const refusalListeners = internalsOf(wal)?.log.served?.refusalListeners
  refusalListeners?.add(onRefusal)
  wal.on('commit', onCommit)
  for (const [event, listener] of Object.entries(counters)) wal.on(event as keyof typeof counters, listener)
  // A follower must not report the syncs of a writer in the same process.
  if (canAppend(wal)) subscribe('walrus:sync', onSync)
  return () => {
    refusalListeners?.delete(onRefusal)
    wal.off('commit', onCommit)
    for (const [event, listener] of Object.entries(counters)) wal.off(event as keyof typeof counters, listener)
    unsubscribe('walrus:sync', onSync)
  }
}
