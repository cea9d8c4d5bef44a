import type { CursorOptions } from '../core/backend.js'
import { metadataOf } from '../core/entry.js'
import type { Entry, From } from '../core/types.js'
import { IndexedCursor, type IndexedLog, type LoadedEntries } from '../log/reading/indexed-cursor.js'
import { ownCopy } from '../log/reading/own-data.js'
import { type StartLocation, startOf } from '../log/reading/seek.js'
import type { ControlState } from './control.js'
import type { Frame } from './frame.js'
import { FrameRun } from './frame-run.js'
import type { Frames } from './frames.js'

/** What a cursor needs of the log that it reads. */
export interface CursorHost<T> extends IndexedLog<T> {
  readonly lastIndex: number
  readonly control: ControlState
  readonly frames: Frames
  /** An index that is not there yet is waited for: of a log that somebody else writes. */
  readonly waitsAhead?: boolean
  decode(entry: Entry<Buffer>): Entry<T>
}

/** A cursor over the frames of a log on a cluster. */
export function frameCursor<T>(log: CursorHost<T>, options: CursorOptions<T>): IndexedCursor<T> {
  const run = new FrameRun(log)
  const source = {
    load: async (index: number) => entriesOf(await run.holding(index), log, options),
    invalidate: () => run.forget(),
    outlivesLog: false,
    chunkMaxEntries: Number.POSITIVE_INFINITY,
    chunkMaxBytes: 1 << 18,
  }
  return new IndexedCursor(log, source, startIn(log, options.from ?? 'start'), options)
}

function entriesOf<T>(
  frame: Frame,
  log: CursorHost<T>,
  { filterMetadata, copy, raw }: CursorOptions<T>,
): LoadedEntries<T> {
  return {
    firstIndex: frame.firstIndex,
    lastIndex: frame.lastIndex,
    bytesOf: index => frame.bytesOf(index),
    endsBatch: index => frame.endsBatch(index),
    read: index => {
      const stored = frame.entry(index)
      if (filterMetadata !== undefined && !filterMetadata(metadataOf(stored))) return undefined
      if (copy) stored.data = ownCopy(stored.data)
      return raw ? (stored as Entry<T>) : log.decode(stored)
    },
  }
}

function startIn<T>(log: CursorHost<T>, from: From): StartLocation {
  const isAhead = log.waitsAhead === true && Number.isSafeInteger(from) && Number(from) > log.lastIndex
  return isAhead ? { index: Number(from), floating: false, seek: undefined } : startOf(from, log)
}
