import { sizes } from '../../core/tuning.js'
import type { Entry } from '../../core/types.js'
import { locationOf } from '../bytes/buffers.js'
import { crc32 } from '../bytes/crc32.js'
import {
  assertChecked,
  ENDS_BATCH,
  type EntryPositions,
  FIRST_OF_COMMIT,
  type Memory,
  noteTime,
  POSITION_MASK,
  passFrame,
  type ScanState,
  viewMemory,
  type Window,
} from '../bytes/memory.js'
import { stage } from '../bytes/staged-scan.js'
import { indexSeed } from '../bytes/u64.js'
import { wasmCodec } from '../bytes/wasm.js'
import { entryChecksum, logSeed, segmentBinding } from '../record/checksum.js'
import {
  type CommitProbe,
  type CommitSeal,
  type EntryFields,
  type EntryRun,
  type EntrySlice,
  type EpochRecord,
  type EpochSeal,
  FLAG_ENDS_BATCH,
  FLAG_HAS_HEADERS,
  type Format,
  type HeaderOutcome,
  type ScanStop,
  type SealedCommit,
  type SegmentHeader,
  UNKNOWN_INCOMPATIBLE_FLAGS,
} from '../record/format.js'
import { dataStart, headersText } from '../record/stored-payload.js'
import { ESCAPE_BYTES, escapedBytes, putAscii, putInteger, putNumber, putText, showKernel } from './data.js'
import { decodeNdjsonHeader, encodeNdjsonHeader, NDJSON_HEADER_MAX_BYTES } from './header.js'
import { isJsonLine } from './json-line.js'
import {
  ENTRY_PREFIX_MAX_BYTES,
  entryFrom,
  type Line,
  parseLine,
  parseLineTo,
  payloadOf,
  plainEntry,
  textPlaceOf,
} from './line.js'
import { COMMIT_MAX_BYTES, COMMIT_START, type CommitTrailer, findTrailer, isSealed, parseTrailer } from './trailer.js'

/*
 * Text from the first byte to the last: after the header's line one line per entry,
 *
 *   {"index":7,"term":0,"timestamp":1700000000000,"flags":1,"checksum":123,"data":<the data's own text>}
 *   {"index":8,"term":0,"timestamp":1700000000000,"flags":3,"transactionId":"00112233aabbccdd","checksum":123,"base64":"/w=="}
 *   {"index":9,"term":0,"timestamp":1700000000000,"flags":1,"checksum":123,"text":"of a log whose encoding is 'text'"}
 *
 * with, in front of its data, the headers of an entry that has some,
 *
 *   {"index":10,"term":0,"timestamp":1700000000000,"flags":5,"checksum":123,"headers":{"source":"7"},"data":1}
 *
 * and in the last line of a commit, before its closing brace,
 *
 *   ,"commit":{"first":7,"count":2,"bytes":198,"provenEnd":812,"previous":123,"crc":123,"seal":123}
 *
 *   bytes  length of the commit's lines up to the comma in front of "commit"; crc is over exactly these
 *   seal   CRC over salt, segment id, the commit's offset in the file, and the text from that comma up to the one in front of "seal"
 *
 * A line of its own, in front of the first commit of an epoch that begins inside of a segment, says so; it is a commit without entries:
 *
 *   {"epoch":{"counter":9,"id":"00112233aabbccdd","first":7,"previous":812},"commit":{"first":7,"count":0, ...}}
 *
 * The order of the keys and the absence of white space are part of the format. `data` is inline where it is one line of valid JSON, and then
 * to the letter what was given; anything else is `base64`. Where the encoding is 'text' all that is UTF-8 is a JSON string under `text`: the
 * encoding decides and not the content, so that whoever reads the lines finds every text in the same place.
 */
const ENTRY_START = Buffer.from('{"index":')
const EPOCH = /^\{"epoch":\{"counter":(\d+),"id":"([\da-f]{16})","first":(\d+),"previous":(\d+)\}$/
const EPOCH_START = Buffer.from('{"epoch":')
const NEWLINE = 10
const OPENING_BRACE = 0x7b

/** The ndjson layout of one log: a line of JSON per entry, for `jq` and `tail -f`. */
export class NdjsonFormat implements Format {
  readonly name = 'ndjson'
  readonly headerBytes = NDJSON_HEADER_MAX_BYTES
  readonly alignment = 1
  readonly viewsWindow = false
  readonly commitPrefixBytes = 0
  readonly commitSuffixBytes = COMMIT_MAX_BYTES
  readonly epochRecordBytes = ENTRY_PREFIX_MAX_BYTES + COMMIT_MAX_BYTES
  readonly #logSeed: number
  readonly #isText: boolean

  /** `logId`: 32 hex digits. `isText`: what is written is text. */
  constructor(logId: string, isText = false) {
    this.#logSeed = logSeed(logId)
    this.#isText = isText
  }

  encodeHeader(header: SegmentHeader): Buffer {
    return encodeNdjsonHeader(header)
  }

  decodeHeader(bytes: Buffer): HeaderOutcome {
    return decodeNdjsonHeader(bytes)
  }

  bind(header: SegmentHeader): number {
    return segmentBinding(header)
  }

  entryBytes(payload: Uint8Array): number {
    const base64 = 4 * Math.ceil(payload.length / 3)
    return ENTRY_PREFIX_MAX_BYTES + (this.#isText ? Math.max(base64, escapedBytes(payload)) : base64) + 4
  }

  writeEntry(memory: Memory, position: number, fields: EntryFields, payload: Uint8Array): number {
    if (this.#isText) {
      const behind = this.#putPlainLine(memory, position, fields, payload)
      if (behind > 0) return behind
    }
    const { bytes } = memory
    const { index, term, timestamp, flags, transactionId } = fields
    const start = (flags & FLAG_HAS_HEADERS) === 0 ? 0 : dataStart(payload)
    const data = start === 0 ? payload : payload.subarray(start)
    let at = putInteger(bytes, putAscii(bytes, position, '{"index":'), index)
    at = putInteger(bytes, putAscii(bytes, at, ',"term":'), term)
    at = putNumber(bytes, putAscii(bytes, at, ',"timestamp":'), timestamp)
    at = putInteger(bytes, putAscii(bytes, at, ',"flags":'), flags)
    if (transactionId !== undefined) at = putAscii(bytes, at, `,"transactionId":"${transactionId}"`)
    at = putInteger(bytes, putAscii(bytes, at, ',"checksum":'), entryChecksum(this.#logSeed, fields, payload))
    at = putAscii(bytes, at, ',')
    if (start > 0) at = writeHeaders(bytes, at, headersText(payload, start))
    return putAscii(bytes, this.#writeData(bytes, at, data), '}\n')
  }

  /** Has the kernel write the line, if it is of the plainest kind; returns the position behind it, or -1. */
  #putPlainLine(memory: Memory, position: number, fields: EntryFields, payload: Uint8Array): number {
    const { index, term, timestamp, flags } = fields
    const hasNumbers = flags <= FLAG_ENDS_BATCH && Number.isSafeInteger(timestamp) && timestamp >= 0
    const data = hasNumbers && memory.address >= 0 ? showKernel(payload) : -1
    if (data < 0) return -1
    const { address } = memory
    const { putLine } = wasmCodec!
    return putLine(address + position, data, payload.length, this.#logSeed, index, term, timestamp, flags) - address
  }

  /** A line is whole as it is written. */
  placeEntry(memory: Memory, position: number, fields: EntryFields, payload: Uint8Array): number {
    return this.writeEntry(memory, position, fields, payload)
  }

  sealEntries(): void {}

  #writeData(bytes: Buffer, at: number, data: Uint8Array): number {
    const behind = this.#isText ? putText(bytes, at, data) : -1
    if (behind >= 0) return behind
    if (!isJsonLine(data)) {
      const text = Buffer.from(data.buffer, data.byteOffset, data.length).toString('base64')
      return at + bytes.write(`"base64":"${text}"`, at, 'latin1')
    }
    const dataAt = putAscii(bytes, at, '"data":')
    bytes.set(data, dataAt)
    return dataAt + data.length
  }

  sealCommit({ bytes }: Memory, start: number, end: number, seal: CommitSeal): SealedCommit {
    // The last line's closing brace and newline make room for the seal, and follow it again.
    const at = end - 2
    const { firstIndex, count, provenEnd, previousCrc } = seal
    const crc = crc32(bytes, start, at)
    const text = `,"commit":{"first":${firstIndex},"count":${count},"bytes":${at - start},"provenEnd":${provenEnd},"previous":${previousCrc},"crc":${crc}`
    const sealEnd = at + bytes.write(text, at, 'latin1')
    const sealCrc = crc32(bytes, at, sealEnd, indexSeed(seal.offset, seal.binding))
    return { end: sealEnd + bytes.write(`,"seal":${sealCrc}}}\n`, sealEnd, 'latin1'), crc: sealCrc }
  }

  encodeEpoch({ epoch, previous }: EpochRecord, seal: EpochSeal): { bytes: Buffer; crc: number } {
    const { counter, id, startIndex: firstIndex } = epoch
    const text = `{"epoch":{"counter":${counter},"id":"${id}","first":${firstIndex},"previous":${previous}}}\n`
    const memory = viewMemory(Buffer.alloc(toWord(text.length + COMMIT_MAX_BYTES)))
    const end = memory.bytes.write(text, 'latin1')
    const sealed = this.sealCommit(memory, 0, end, { ...seal, firstIndex, count: 0 })
    return { bytes: memory.bytes.subarray(0, sealed.end), crc: sealed.crc }
  }

  readEpoch(window: Window, position: number, binding: number): EpochRecord | undefined {
    const { bytes, length } = window
    if (!startsWith(bytes, position, EPOCH_START)) return undefined
    const end = bytes.indexOf(NEWLINE, position)
    const seal = end < 0 || end >= length ? undefined : findTrailer(bytes, position, end)
    if (seal === undefined || seal.count !== 0 || seal.bytes !== seal.position - position) return undefined
    if (!isSealed(window, seal, binding) || crc32(bytes, position, seal.position) !== seal.crc) return undefined
    return parseEpoch(bytes.toString('latin1', position, seal.position), seal.first)
  }

  skipFrames({ bytes, length }: Window, position: number): number {
    let at = position
    while (at < length && startsWith(bytes, at, EPOCH_START)) at = bytes.indexOf(NEWLINE, at) + 1 || length
    return at
  }

  scan(window: Window, state: ScanState, found: EntryPositions): ScanStop {
    const available = Math.min(window.start + window.length, state.limit) - window.start
    found.beginScan(window.bytes)
    state.batch.found = found.count
    while (state.offset < state.limit) {
      const position = state.offset - window.start
      const lines = this.#linesOfCommit(window, position, { available, maxLineBytes: maxLineBytes(state) })
      if (lines === undefined) return unfinished(window, state, available)
      if (lines === 'no entry')
        return { kind: 'bad', offset: state.offset, reason: 'a line that is no entry', blank: false }
      const stop = this.#scanCommit(window, state, found, lines)
      if (stop !== undefined) return stop
    }
    return { kind: 'end' }
  }

  firstIndexAt(window: Window, position: number): number | undefined {
    return parseLine(window, position, window.length)?.fields.index
  }

  probeCommit(window: Window, position: number, binding: number): CommitProbe | undefined {
    const { bytes } = window
    if (!startsWith(bytes, position, COMMIT_START)) return undefined
    const end = bytes.indexOf(NEWLINE, position)
    const seal = end < 0 || end >= window.length ? undefined : parseTrailer(window, position, end)
    if (seal === undefined || !isSealed(window, seal, binding)) return undefined
    return {
      offset: window.start + seal.position - seal.bytes,
      firstIndex: seal.first,
      count: seal.count,
      provenEnd: seal.provenEnd,
    }
  }

  readEntry(window: Window, position: number, index: number): Entry<Buffer> | undefined {
    const line = parseLine(window, position, window.length)
    return line !== undefined && line.fields.index === index ? this.#entryOf(window, line) : undefined
  }

  readRun(window: Window, run: EntryRun, found: EntryPositions): 'done' | 'commit' | 'more' | 'bad' {
    found.beginScan(window.bytes)
    const { bytes, length } = window
    while (run.index <= run.lastIndex) {
      const end = bytes.indexOf(NEWLINE, run.position)
      if (end < 0 || end >= length) {
        run.need = 2 * (length - run.position) + ENTRY_PREFIX_MAX_BYTES
        return 'more'
      }
      const line = parseLineTo(bytes, run.position, end)
      if (line === undefined || (line.fields.flags & UNKNOWN_INCOMPATIBLE_FLAGS) !== 0) return 'bad'
      const dataBytes = this.#check(window, line, run.index, run.maxEntryBytes)
      if (typeof dataBytes === 'string') return 'bad'
      const slot = run.position | ((line.fields.flags & FLAG_ENDS_BATCH) === 0 ? 0 : ENDS_BATCH)
      found.pushText(slot, textPlaceOf(line, run.position, dataBytes))
      run.position = end + 1
      run.index++
      // The seal stands in the last line of a commit, in front of its closing brace.
      if (line.dataEnd < end - 1) return 'commit'
    }
    return 'done'
  }

  entrySpan({ bytes, length }: Window, position: number): number | undefined {
    if (bytes[position] !== ENTRY_START[0] || (position > 0 && bytes[position - 1] !== NEWLINE)) return undefined
    if (!bytes.subarray(position, position + ENTRY_START.length).equals(ENTRY_START)) return undefined
    const end = bytes.indexOf(NEWLINE, position)
    return end < 0 || end >= length ? 2 * (length - position) + ENTRY_PREFIX_MAX_BYTES : end + 1 - position
  }

  claimedIndex(window: Window, position: number): number | undefined {
    return parseLine(window, position, window.length)?.fields.index
  }

  eachStamp(window: Window, found: EntryPositions, visit: (timestamp: number, term: number) => void): void {
    for (let i = 0; i < found.count; i++) {
      const { timestamp, term } = parseLine(window, found.slots[i]! & POSITION_MASK, window.length)!.fields
      visit(timestamp, term)
    }
  }

  unsealCommit({ bytes }: Memory, end: number): number {
    const seal = findTrailer(bytes, 0, end - 1)!
    return seal.position + bytes.write('}\n', seal.position, 'latin1')
  }

  materialize(window: Window, found: EntryPositions, range: EntrySlice): Entry<Buffer>[] {
    assertChecked(window, found, range)
    const entries: Entry<Buffer>[] = []
    const { bytes } = window
    const place = locationOf(bytes)
    const index = range.firstIndex - range.from
    for (let i = range.from; i < range.to; i++) {
      const position = found.slots[i]! & POSITION_MASK
      const textPlace = found.textPlaceAt(i)
      if (textPlace === 0) {
        const line = parseLine(window, position, window.length)!
        entries.push(entryFrom(line, payloadOf(window, line)!)!)
      } else entries.push(plainEntry(bytes, place, { position, textPlace, index: index + i }))
    }
    return entries
  }

  /**
   * Ends of the lines of the commit that begins at `position`, with its seal; undefined when the window does not hold all of it. What
   * cannot be an entry's line ends the search: nobody reads on to the end of a large file in the hope of a seal.
   */
  #linesOfCommit(
    { bytes }: Window,
    position: number,
    { available, maxLineBytes }: { available: number; maxLineBytes: number },
  ): CommitLines | 'no entry' | undefined {
    const ends: number[] = []
    for (let at = position; at < available; ) {
      const end = bytes.indexOf(NEWLINE, at)
      const isCut = end < 0 || end >= available
      if (bytes[at] !== OPENING_BRACE || (isCut ? available : end) - at > maxLineBytes) return 'no entry'
      if (isCut) return undefined
      ends.push(end)
      const seal = findTrailer(bytes, at, end)
      if (seal !== undefined) return { ends, seal }
      at = end + 1
    }
    return undefined
  }

  #scanCommit(
    window: Window,
    state: ScanState,
    found: EntryPositions,
    { ends, seal }: CommitLines,
  ): ScanStop | undefined {
    const { bytes } = window
    const start = state.offset - window.start
    const bad = (reason: string): ScanStop => ({ kind: 'bad', offset: state.offset, reason, blank: false })
    if (seal.bytes !== seal.position - start || !isSealed(window, seal, state.binding)) return bad('no valid commit')
    if (crc32(bytes, start, seal.position) !== seal.crc) return bad('a commit that does not match its checksum')
    if (seal.count === 0) return this.#passEpoch(window, state, seal)
    if (seal.first !== state.index || seal.count !== ends.length)
      return bad(`a commit that begins with index ${seal.first} instead of ${state.index}`)
    if (state.previousCrc !== undefined && seal.previous !== state.previousCrc)
      return bad('a commit that follows another than the one before it')
    const before = found.count
    // All of them but the last, which has the seal; what an opening notes of each only the loop below knows.
    const end = ends.length < 3 || state.notes !== undefined ? start : ends.at(-2)! + 1
    const isStaged = end > start && stage(window, state.offset, window.start + end)
    let at = start
    for (let i = 0; i < ends.length; i++) {
      if (isStaged && i < ends.length - 1) {
        const lines = { from: at, end, count: ends.length - 1 - i }
        const count = this.#checkPlainLines(lines, state.index + i, state.maxEntryBytes, found)
        if (i === 0 && count > 0) found.slots[before]! |= FIRST_OF_COMMIT
        i += count
        if (count > 0) at = ends[i - 1]! + 1
      }
      const line = parseLineTo(bytes, at, ends[i]!)
      const dataBytes =
        line === undefined ? 'a line that is no entry' : this.#check(window, line, state.index + i, state.maxEntryBytes)
      if (typeof dataBytes === 'string') {
        found.keep(before)
        return bad(dataBytes)
      }
      const { flags, timestamp } = line!.fields
      if ((flags & UNKNOWN_INCOMPATIBLE_FLAGS) !== 0) {
        found.keep(before)
        return { kind: 'unsupported', offset: state.offset, flags }
      }
      if (state.notes !== undefined) noteTime(state.notes, timestamp)
      const slot = at | (i === 0 ? FIRST_OF_COMMIT : 0) | ((flags & FLAG_ENDS_BATCH) === 0 ? 0 : ENDS_BATCH)
      found.pushText(slot, textPlaceOf(line!, at, dataBytes))
      at = ends[i]! + 1
    }
    state.notes?.commits.push({ offset: state.offset, firstIndex: state.index })
    leaveCommit(state, seal, { end: window.start + at, found: found.count })
    return undefined
  }

  /** Steps over the epoch record at `state.offset`, whose bytes are right. */
  #passEpoch(window: Window, state: ScanState, seal: CommitTrailer): ScanStop | undefined {
    const record = this.readEpoch(window, state.offset - window.start, state.binding)
    const follows = state.previousCrc === undefined || seal.previous === state.previousCrc
    if (record === undefined || record.epoch.startIndex !== state.index || !follows)
      return { kind: 'bad', offset: state.offset, reason: 'a record of an epoch that is not whole', blank: false }
    const end = window.bytes.indexOf(NEWLINE, seal.position) + 1
    passFrame(state, { end: window.start + end, crc: seal.seal }, seal.provenEnd)
    return undefined
  }

  /** Lines that the kernel checks, up to the first that is not of the plainest kind; returns how many are good. */
  #checkPlainLines(
    { from, end, count }: { from: number; end: number; count: number },
    index: number,
    maxEntryBytes: number,
    found: EntryPositions,
  ): number {
    const { slots, heads, stage, lines } = wasmCodec!
    const [base, most] = [stage.address, Math.min(count, sizes.scanSlots)]
    const good = lines(base + from, base + end, base, this.#logSeed, index, most, maxEntryBytes, slots.byteOffset)
    found.pushTexts(slots.subarray(0, good), heads.subarray(0, good))
    return good
  }

  /** How many bytes of data the line has, or what is wrong with it. */
  #check(window: Window, line: Line, index: number, maxEntryBytes: number): number | string {
    const payload = payloadOf(window, line)
    if (payload === undefined || payload.length > maxEntryBytes || line.fields.index !== index)
      return `a line that is not entry ${index}`
    if (entryChecksum(this.#logSeed, line.fields, payload) !== line.checksum)
      return `entry ${index} does not match its checksum`
    const hasHeaders = (line.fields.flags & FLAG_HAS_HEADERS) !== 0
    return hasHeaders && entryFrom(line, payload) === undefined
      ? `entry ${index} has headers that are no object of strings`
      : payload.length
  }

  #entryOf(window: Window, line: Line): Entry<Buffer> | undefined {
    const payload = payloadOf(window, line)
    if (payload === undefined || entryChecksum(this.#logSeed, line.fields, payload) !== line.checksum) return undefined
    return entryFrom(line, payload)
  }
}

interface CommitLines {
  ends: number[]
  seal: CommitTrailer
}

function maxLineBytes({ maxEntryBytes }: ScanState): number {
  return ENTRY_PREFIX_MAX_BYTES + ESCAPE_BYTES * maxEntryBytes + 4 + COMMIT_MAX_BYTES
}

/** A commit whose end is not in the window: more is needed, unless there is no more. */
function unfinished(window: Window, state: ScanState, available: number): ScanStop {
  const { offset, limit } = state
  if (window.start + available < limit)
    return { kind: 'more', need: Math.min(limit - offset, 2 * (window.start + available - offset) + COMMIT_MAX_BYTES) }
  const blank = window.bytes[offset - window.start] === 0
  return { kind: 'bad', offset, reason: 'the file ends inside a commit', blank }
}

function leaveCommit(state: ScanState, seal: CommitTrailer, at: { end: number; found: number }): void {
  state.commitOffset = state.lastCommitOffset = state.offset
  state.commitEnd = state.offset = state.wholeEnd = at.end
  state.index += seal.count
  state.wholeIndex = state.index
  state.commitCrc = state.previousCrc = seal.seal
  state.commitProvenEnd = seal.provenEnd
  state.provenEnd = Math.max(state.provenEnd, seal.provenEnd)
  state.batch = { offset: at.end, index: state.index, remaining: 0, bodyCrc: 0, found: at.found }
}

function startsWith(bytes: Buffer, at: number, text: Buffer): boolean {
  return bytes[at] === text[0] && bytes.subarray(at, at + text.length).equals(text)
}

function parseEpoch(text: string, first: number): EpochRecord | undefined {
  const match = EPOCH.exec(text)
  if (match === null) return undefined
  const [counter, startIndex, previous] = [Number(match[1]), Number(match[3]), Number(match[4])]
  const isSafe = [counter, startIndex, previous].every(Number.isSafeInteger) && startIndex === first
  return isSafe ? { epoch: { counter, id: match[2]!, startIndex }, previous } : undefined
}

function toWord(bytes: number): number {
  return Math.ceil(bytes / 8) * 8
}

function writeHeaders(bytes: Buffer, position: number, text: Uint8Array): number {
  const at = position + bytes.write('"headers":', position, 'latin1')
  bytes.set(text, at)
  return at + text.length + bytes.write(',', at + text.length, 'latin1')
}
