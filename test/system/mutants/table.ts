import type { Mutant } from './mutant.js'
import { AGGREGATES } from './tables/aggregates.js'
import { CACHES } from './tables/caches.js'
import { CALLS } from './tables/calls.js'
import { CODEC } from './tables/codec.js'
import { COMPACTION } from './tables/compaction.js'
import { COMPRESSION } from './tables/compression.js'
import { CONSUMERS } from './tables/consumers.js'
import { DELIVERY } from './tables/delivery.js'
import { ERASURE } from './tables/erasure.js'
import { FALSE_SUCCESS } from './tables/false-success.js'
import { FAST_ROUTES } from './tables/fast-routes.js'
import { FILE_SYSTEM } from './tables/file-system.js'
import { INTEGRITY } from './tables/integrity.js'
import { INVARIANTS } from './tables/invariants.js'
import { JETSTREAM } from './tables/jetstream.js'
import { KEY_CURSOR } from './tables/key-cursor.js'
import { KEYS } from './tables/keys.js'
import { KINDS } from './tables/kinds.js'
import { LOG } from './tables/log.js'
import { OVERLAPS } from './tables/overlaps.js'
import { PROJECTIONS } from './tables/projections.js'
import { READING } from './tables/reading.js'
import { SEGMENTS } from './tables/segments.js'
import { SHIP } from './tables/ship.js'
import { STREAMS } from './tables/streams.js'
import { TIMING } from './tables/timing.js'
import { WRITING } from './tables/writing.js'

export const MUTANTS: readonly Mutant[] = [
  ...AGGREGATES,
  ...CACHES,
  ...CALLS,
  ...CODEC,
  ...COMPRESSION,
  ...COMPACTION,
  ...CONSUMERS,
  ...PROJECTIONS,
  ...DELIVERY,
  ...ERASURE,
  ...INTEGRITY,
  ...FALSE_SUCCESS,
  ...FAST_ROUTES,
  ...FILE_SYSTEM,
  ...INVARIANTS,
  ...JETSTREAM,
  ...KEY_CURSOR,
  ...KEYS,
  ...KINDS,
  ...LOG,
  ...OVERLAPS,
  ...READING,
  ...SEGMENTS,
  ...SHIP,
  ...STREAMS,
  ...TIMING,
  ...WRITING,
]
