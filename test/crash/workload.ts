import { resize } from '../../src/core/tuning.js'
import type { WalOptions } from '../../src/core/types.js'
import { SMALL, UNOPTIMIZED } from '../helpers/tuning.js'
import type { Scene } from './scene.js'

/** A scripted course of events that is then crashed everywhere. One file each in workloads/, and a line in workloads.ts. */
export interface Workload {
  name: string
  /** Of the log it creates. Default 1. */
  startIndex?: number
  /** Retention raises the first index by itself, segment by segment. */
  floats?: boolean
  options?: (scene: Scene) => WalOptions
  /** Begins with the log not opened yet, on an empty disk or (as what follows a crash) on what the first life left. */
  run(scene: Scene): Promise<void>
}

/** The policies every workload is run with: how it is synced, and in what shape. */
export const POLICIES = {
  always: { sync: 'always' },
  buffered: { sync: 'always', io: 'buffered' },
  interval: { sync: { intervalMs: 50 } },
  never: { sync: 'never' },
  ndjson: { sync: 'always', format: 'ndjson' },
  'ndjson-interval': { sync: { intervalMs: 50 }, format: 'ndjson' },
  thread: { sync: 'always', writerThread: true },
  'thread-buffered': { sync: 'always', io: 'buffered', writerThread: true },
  'thread-interval': { sync: { intervalMs: 50 }, writerThread: true },
  small: { sync: 'always', readCacheBytes: 20_000 },
  'small-interval': { sync: { intervalMs: 50 }, io: 'buffered', readCacheBytes: 20_000 },
  'small-ndjson': { sync: 'always', format: 'ndjson', readCacheBytes: 20_000 },
  'small-thread': { sync: 'always', writerThread: true, readCacheBytes: 20_000 },
  plain: { sync: 'always' },
  'plain-ndjson': { sync: 'always', format: 'ndjson' },
} as const satisfies Record<string, WalOptions>

export type PolicyName = keyof typeof POLICIES

/** Policies of a small world run with small sizes inside the log, plain ones without what is there for speed; until the returned function is called. */
export function enterWorldOf(policy: PolicyName): () => void {
  if (policy.startsWith('small')) return resize(SMALL)
  return policy.startsWith('plain') ? resize(UNOPTIMIZED) : () => undefined
}
