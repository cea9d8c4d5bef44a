/* The entries of a changelog. docs/reference/format.md specifies them. */
import { WalError } from '../../core/errors.js'
import { parsePosition } from '../../core/position.js'
import type { Entry } from '../../core/types/entries.js'
import { show } from '../../core/validate.js'
import { type Check, either, hexOf, isCount, listOf, shapeOf } from '../../util/shape.js'
import type { KeyedItem } from './state.js'
import { sizeOf, toItem } from './value.js'

export const VERSION = 1
/** What a log adds to the entries of a small commit, in the unit of `Item.size`. */
const FRAMING_SIZE = 100

/** Some of the changes of a commit. */
export interface Part {
  readonly stateStore: typeof VERSION
  /** A key without a value is deleted. */
  readonly changes: [key: string, value?: unknown][]
}

/** Ends a commit. */
export interface Mark {
  readonly stateStore: typeof VERSION
  /** The state is the result of all parts from this index up to the mark. */
  readonly from: number
  /** In decimal. The mark counts only if this is the sequence of the store's producer in the output. */
  readonly sequence: string
  readonly inputs: readonly InputPosition[]
  /** Set if the commit has results. */
  readonly batch?: BatchReference
  /** Set from the first call of an `onDelete` on, so that monitoring expects compact() also after a restart. */
  readonly erases?: true
}

export interface InputPosition {
  readonly name: string
  readonly position: string
  /** Empty for the whole input. */
  readonly keyPrefix: string
}

/** Identifies the results of a commit in the output. */
export interface BatchReference {
  readonly transactionId: string
  /** The output's last index when the commit began. */
  readonly after: number
}

export const FIRST_MARK: Mark = { stateStore: VERSION, from: 1, sequence: '0', inputs: [] }

export function isMark(record: Part | Mark): record is Mark {
  return !('changes' in record)
}

export function sizeOfMark(mark: Mark): number {
  return JSON.stringify(mark).length + FRAMING_SIZE
}

/** Cuts changes into parts of at most `maxSize`, so that no limit of the log limits a commit. A larger item stays alone. */
export function* toParts(items: Iterable<KeyedItem>, maxSize: number): Generator<{ part: Part; size: number }> {
  let part: Part = { stateStore: VERSION, changes: [] }
  let size = 0
  for (const [key, item] of items) {
    const itemSize = sizeOf(key, item)
    if (size > 0 && size + itemSize > maxSize) {
      yield { part, size }
      part = { stateStore: VERSION, changes: [] }
      size = 0
    }
    part.changes.push(item === undefined ? [key] : [key, item.value])
    size += itemSize
  }
  if (size > 0) yield { part, size }
}

export function itemOf([key, value]: Part['changes'][number]): KeyedItem[1] {
  return value === undefined ? undefined : toItem(key, value)
}

const isString: Check = value => typeof value === 'string'
const isVersion: Check = value => value === VERSION
const isValidPart = /* @__PURE__ */ shapeOf<Part>({
  stateStore: isVersion,
  changes: /* @__PURE__ */ listOf(change => Array.isArray(change) && change.length <= 2 && isString(change[0])),
})
const isInputPosition = /* @__PURE__ */ shapeOf<InputPosition>({
  name: isString,
  position: value => typeof value === 'string' && parsePosition(value) !== undefined,
  keyPrefix: isString,
})
const isBatch = /* @__PURE__ */ shapeOf<BatchReference>({ transactionId: /* @__PURE__ */ hexOf(16), after: isCount })
const isValidMark = /* @__PURE__ */ shapeOf<Mark>({
  stateStore: isVersion,
  from: isCount,
  sequence: value => typeof value === 'string' && /^\d{1,20}$/.test(value),
  inputs: /* @__PURE__ */ listOf(isInputPosition),
  batch: /* @__PURE__ */ either(undefined, isBatch),
  erases: value => value === undefined || value === true,
})

/** Returns undefined for an entry that other code has appended. */
export function parseRecord({ index, data }: Entry<unknown>, logName: string): Part | Mark | undefined {
  const record = data as Part | Mark | null
  if (record?.stateStore === undefined) return undefined
  if (record.stateStore !== VERSION) {
    const message = `Entry ${index} of ${logName} has state store version ${show(record.stateStore)}, but this release reads only version ${VERSION}. Upgrade walrus-wal.`
    throw new WalError('WAL_UNSUPPORTED_VERSION', message, { index })
  }
  if (isMark(record) ? isValidMark(record) && record.from <= index : isValidPart(record)) return record

  const message = `Entry ${index} of ${logName} is not a valid record of a state store. Check that the log has the encoding that wrote it, and that a copy has kept the indexes.`
  throw new WalError('WAL_INVALID_ENTRY', message, { index })
}
