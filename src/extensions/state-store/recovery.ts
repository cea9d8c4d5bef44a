import { WalError } from '../../core/errors.js'
import { internalsOf, STATE_STORE_NAME } from '../../core/internals.js'
import type { Changelog } from './changelog.js'
import type { Output } from './output.js'
import { FIRST_MARK, isMark, itemOf, type Mark, parseRecord, sizeOfMark } from './records.js'
import { type KeyedItem, State } from './state.js'
import { type Item, sizeOf } from './value.js'

export interface Recovered {
  readonly state: State
  /** The mark of the last commit, without its batch. */
  readonly mark: Mark
  /** The size of the records since `mark.from`. */
  readonly loggedSize: number
  /** The committed items of the keys that an unfinished commit has changed in the changelog. */
  readonly undo: readonly KeyedItem[]
  /** Whether the changelog ends with `mark`, and no other sequence of the output would be accepted. */
  readonly isConfirmed: boolean
}

interface StoredMark {
  readonly index: number
  readonly mark: Mark
}

/**
 * Reads the committed state, and appends nothing. Commits do not overlap, so only the last mark can be in doubt. The
 * newer of the last two marks that has the output's sequence therefore ends the last commit. If neither has it, the logs
 * are from different times.
 */
export async function recover(changelog: Changelog, output: Output | undefined, skipGaps: boolean): Promise<Recovered> {
  // Whatever decides the outcome must not be taken back by a later power loss.
  await Promise.all([changelog.sync(), output?.sync()])
  const sequence = (await output?.sequence()) ?? FIRST_MARK.sequence

  const { lastIndex, name } = changelog.log
  if (lastIndex === 0) {
    if (sequence !== FIRST_MARK.sequence) throw mismatch(name, output, FIRST_MARK)
    return { state: new State(), mark: FIRST_MARK, loggedSize: 0, undo: [], isConfirmed: false }
  }

  const marks = await lastTwoMarks(changelog, skipGaps)
  const newest = marks[0]?.mark
  if (newest === undefined) throw notAChangelog(name)
  const committed = marks.find(({ mark }) => mark.sequence === sequence)
  if (committed === undefined || (committed.mark !== newest && !(await mayUndo(newest, output))))
    throw mismatch(name, output, newest)

  const { batch: _batch, ...mark } = committed.mark
  const isConfirmed = committed.index === lastIndex && marks.every(each => each.mark.sequence === sequence)
  return { ...(await readState(changelog, committed, skipGaps)), mark, isConfirmed }
}

/** Newest first. */
async function lastTwoMarks({ wal }: Changelog, skipGaps: boolean): Promise<StoredMark[]> {
  const marks: StoredMark[] = []
  for await (const entry of wal.replay({ reverse: true, skipGaps })) {
    const record = parseRecord(entry, wal.directory)
    if (record !== undefined && isMark(record)) marks.push({ index: entry.index, mark: record })
    if (marks.length === 2) break
  }
  return marks
}

/** A crash leaves none of a commit's results. Without the option `output`, it is unknown whether they exist. */
async function mayUndo({ batch }: Mark, output: Output | undefined): Promise<boolean> {
  return output !== undefined && (batch === undefined || !(await output.hasEntryOf(batch)))
}

async function readState({ wal }: Changelog, { index, mark }: StoredMark, skipGaps: boolean) {
  if (mark.from < wal.firstIndex && !skipGaps) throw lostHead(wal.directory, mark.from, wal.firstIndex)

  const state = new State()
  const uncommittedKeys = new Set<string>()
  let loggedSize = 0
  let foreignEntries = 0
  for await (const entry of wal.replay({ from: Math.max(mark.from, wal.firstIndex), skipGaps })) {
    const record = parseRecord(entry, wal.directory)
    if (record === undefined) {
      foreignEntries++
    } else if (isMark(record)) {
      loggedSize += sizeOfMark(record)
    } else {
      for (const change of record.changes) {
        const [key, item] = [change[0], itemOf(change)]
        loggedSize += sizeOf(key, item)
        if (entry.index < index) state.put(key, item)
        else if (!isSameItem(item, state.get(key))) uncommittedKeys.add(key)
      }
    }
  }
  if (foreignEntries > 0)
    internalsOf(wal)!.logger?.warn({ log: wal.directory, foreignEntries }, 'ignored foreign entries in a changelog')

  return { state, loggedSize, undo: Array.from(uncommittedKeys, (key): KeyedItem => [key, state.get(key)]) }
}

/**
 * The parts of an interrupted rewrite or undo change nothing. Keeping them would take the memory of a second state, and
 * undoing them would grow the log with every crash.
 */
function isSameItem(a: Item | undefined, b: Item | undefined): boolean {
  return a?.size === b?.size && JSON.stringify(a?.value) === JSON.stringify(b?.value)
}

/** The advice deletes no entry, because the output may belong to another store. */
function mismatch(logName: string, output: Output | undefined, { sequence }: Mark): WalError {
  if (output === undefined)
    return new WalError('WAL_MISMATCH', `The state store in ${logName} has emitted results. Pass its 'output'.`)

  const message =
    `The changelog in ${logName} and the output in ${output.log.name} belong to different stores or different times. Check the paths, or restore both from one backup. ` +
    `To go on with missing or repeated results instead, set the output's producer '${STATE_STORE_NAME}' to the sequence ${sequence}, as the runbook describes.`
  return new WalError('WAL_MISMATCH', message, { producer: STATE_STORE_NAME })
}

function notAChangelog(logName: string): WalError {
  const message = `The log in ${logName} holds no commit of a state store. A new store needs a new log of its own, which starts at index 1.`
  return new WalError('WAL_MISMATCH', message)
}

function lostHead(logName: string, from: number, firstIndex: number): WalError {
  const message = `The state begins at entry ${from}, but its changelog in ${logName} now starts at ${firstIndex}. Restore a backup. To go on without the keys that were last set in those entries, pass skipGaps.`
  return new WalError('WAL_TRUNCATED', message, { lost: 'before', firstIndex: from, lastIndex: firstIndex - 1 })
}
