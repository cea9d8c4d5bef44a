import { resize, type Sizes } from '../../../src/common/tuning.js'
import type { WalOptions } from '../../../src/common/types/opening.js'
import { EAGER_FILTERS, SMALL, UNOPTIMIZED } from '../../helpers/tuning.js'
import type { Harness } from './harness.js'

/** A script of operations that is crashed at every step. Register new ones in workloads.ts. */
export interface Workload {
  name: string
  /** Defaults to 1. */
  startIndex?: number
  /** Set if retention advances firstIndex. */
  headMayAdvance?: boolean
  /** Internal thresholds to lower with every policy. */
  sizes?: Partial<Sizes>
  options?: (harness: Harness) => WalOptions
  /** Starts on an empty disk and must open the log itself. */
  run(harness: Harness): Promise<void>
}

/** `dsync: false` selects write and fsync instead of O_DSYNC. */
export type PolicyOptions = WalOptions & { dsync?: boolean }

/** The sync, format and I/O configurations that every workload runs with. */
export const POLICIES = {
  always: { sync: 'always' },
  fsync: { sync: 'always', dsync: false },
  interval: { sync: { intervalMs: 50 } },
  never: { sync: 'never' },
  ndjson: { sync: 'always', format: 'ndjson' },
  'ndjson-interval': { sync: { intervalMs: 50 }, format: 'ndjson' },
  small: { sync: 'always', readCacheBytes: 20_000 },
  'small-interval': { sync: { intervalMs: 50 }, readCacheBytes: 20_000 },
  'small-ndjson': { sync: 'always', format: 'ndjson', readCacheBytes: 20_000 },
  plain: { sync: 'always' },
  'plain-ndjson': { sync: 'always', format: 'ndjson' },
} as const satisfies Record<string, PolicyOptions>

export type PolicyName = keyof typeof POLICIES

/** Applies the internal tuning of a policy and a workload. Returns a function that restores the defaults. */
export function applyTuning(policy: PolicyName, workload?: Workload): () => void {
  if (policy.startsWith('small')) return resize({ ...SMALL, ...EAGER_FILTERS, ...workload?.sizes })
  // Small blocks are compressed on the main thread, which keeps the simulation deterministic.
  return resize({
    compressedBlockBytes: 2048,
    recoveryStartBytes: 200,
    snapshotVersions: 2,
    ...(policy.startsWith('plain') && UNOPTIMIZED),
    ...workload?.sizes,
  })
}
