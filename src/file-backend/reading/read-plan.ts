import type { Format } from '../../codec/record/format.js'
import type { CursorOptions } from '../../common/backend/cursor.js'
import { sizes } from '../../common/tuning.js'
import type { EntrySelector } from '../../engine/reading/entry-selector.js'

/** The method of the format that turns stored bytes into entries. A format that lacks it uses `materialize`. */
type Form = Exclude<keyof Format & `materialize${string}`, 'materializeProducers'>

export interface ReadPlan {
  /** With 'prefix', the cursor first asks the key tables where the entries are. */
  readonly source: 'scan' | 'prefix'
  readonly form: Form
  /** For a block of the tail cache, which other readers share. Only Buffers can be replaced with copies. */
  readonly cachedForm: Form
  /**
   * 'filled' delivers a backlog in chunks of about `chunkMaxBytes`, for a tail with a fixed cost per call. With 'rationed',
   * tails that copy from the cache get smaller chunks the more tails there are, which bounds their total memory.
   */
  readonly chunks: 'usual' | 'filled' | 'rationed'
  /** Maximum read size, unless a single entry or batch is larger. */
  readonly windowBytes: number
  /** The size to which reads grow. */
  readonly targetBytes: number
  /** Whether a block is valid only until the next one is requested. An idle tail should hold no buffer. */
  readonly reusesBuffers: boolean
}

/** Chooses the cheapest way to serve a forward read of files. */
export function planRead<T>(options: CursorOptions<T>, selector: EntrySelector<T>, format: Format): ReadPlan {
  const { live, keyPrefix, withErased, onBatchEnd, chunkMaxBytes, chunkMaxEntries } = options
  // Key tables know neither stubs nor the ends of batches, where chunks are cut.
  const needsScan = live || withErased || (onBatchEnd ?? chunkMaxBytes ?? chunkMaxEntries) !== undefined
  const form = cheapestForm(options, selector)
  const fillsChunks = options.mergeCommits !== undefined && chunkMaxBytes !== undefined
  const isCopyingTail = live && options.buffer !== undefined && selector.exposesPayloads
  // A window must hold the largest batch that fits in a chunk, plus its commit header.
  const chunkBytes = chunkMaxBytes ?? (live ? sizes.windowBytes : 0)
  const windowBytes = Math.max(sizes.windowBytes, chunkBytes + format.commitPrefixBytes)
  const liveBytes = Math.max(sizes.liveWindowBytes, fillsChunks ? chunkBytes : 0)
  const hasBuffers = form !== 'materializeRefs' && form !== 'materializeTexts'
  return {
    source: keyPrefix === undefined || needsScan ? 'scan' : 'prefix',
    form,
    cachedForm: selector.exposesPayloads && !hasBuffers ? 'materializeForReaders' : form,
    chunks: fillsChunks ? 'filled' : isCopyingTail ? 'rationed' : 'usual',
    windowBytes,
    targetBytes: live ? Math.min(liveBytes, windowBytes) : windowBytes,
    reusesBuffers: !live && !selector.exposesStoredBytes,
  }
}

function cheapestForm<T>({ keyPrefix, withProducers, takesRefs }: CursorOptions<T>, selector: EntrySelector<T>): Form {
  if (keyPrefix !== undefined) return 'materializeByPrefix'
  if (withProducers) return 'materialize'
  if (selector.isPassThrough ? takesRefs : selector.findsRuns) return 'materializeRefs'
  return selector.takesTexts ? 'materializeTexts' : 'materializeForReaders'
}
