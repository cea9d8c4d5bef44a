/* Turns the new bytes of a file into batches. */
import { encodeData, lineInputOf } from '../codec/encodings/encoding.js'
import { repeatsName } from '../codec/encodings/repeated-name.js'
import type { Log } from '../core/backend.js'
import { reasonOf, WalError } from '../core/errors.js'
import type { EntryInput } from '../core/types/entries.js'
import { lineConversion, toEntry } from '../streams/input.js'
import { LineSplitter } from '../streams/line-splitter.js'
import { type Content, FileChanged } from './content.js'
import { checkOf, WINDOW_BYTES } from './identity.js'
import type { Progress } from './positions.js'
import type { FollowFilesOptions } from './types.js'

const GAP = /* @__PURE__ */ Buffer.alloc(512)

export interface Batch extends Pick<Progress, 'offset' | 'check'> {
  /** Valid until the next batch is requested. */
  readonly entries: EntryInput<Uint8Array>[]
  readonly invalid: { error: WalError; line: Buffer; offset: number }[]
  /** Where a run of zeros begins within these lines, as after power loss or in a download in parts. */
  readonly gapOffset: number | undefined
}

/** Yields the complete lines after `from`, and with `keepsRest` also a last one that has no newline. */
export async function* readBatches(
  log: Log<unknown, unknown>,
  content: Content,
  from: Pick<Progress, 'offset' | 'check'>,
  { path, keepsRest, parse }: { path: string; keepsRest: boolean; parse: FollowFilesOptions['parse'] },
): AsyncGenerator<Batch> {
  // A block of empty lines, or a block and the longest line, must fit in one batch.
  const { maxEntryBytes, maxBatchBytes, retention } = log.sizeLimits
  // On disk, an empty line can take 300 bytes, and another byte six.
  const room = Math.min(maxBatchBytes / 2, (retention?.maxBytes ?? Infinity) / 16)
  const blockBytes = Math.ceil(Math.min(128 << 10, room / 128))
  const maxLineBytes = Math.floor(Math.min(16 << 20, Math.max(maxEntryBytes - 1024, maxEntryBytes / 2), room))

  let entries: EntryInput<Uint8Array>[] = []
  let invalid: { error: WalError; line: Buffer }[] = []
  const as = parse === undefined ? lineConversion(log.encoding, {}) : 'text'
  const lineInput = lineInputOf(log.encoding)
  const isVerbatim = parse === undefined && as === lineInput?.as
  const splitter = new LineSplitter({
    as,
    isVerbatim,
    maxLineBytes,
    lossy: lineInput?.lossy,
    repeatsName: isVerbatim && lineInput?.validate !== undefined ? repeatsName : undefined,
    onInvalid: (error, line) => invalid.push({ error, line }),
    validate(value) {
      if (isVerbatim) return void entries.push({ data: encodeData(log.encoding, value as never) })
      const entry = parse === undefined ? { data: value } : parseLine(parse, value as string, path)
      if (entry !== undefined) entries.push({ ...entry, data: log.encode(entry.data, entry) })
    },
  })
  // Only the first line of a file can have a byte order mark.
  if (from.offset > 0) splitter.lineNumber++

  let { offset, check: expected } = from
  let gapOffset = Infinity
  for (let at = offset; at < content.size; ) {
    // Each read repeats the end of the previous one, because the file can be replaced at any time.
    const start = Math.max(0, at - WINDOW_BYTES)
    const end = Math.min(at + blockBytes, content.size)
    const bytes = await content.read(start, end)
    const checkAt = (to: number) => checkOf(bytes.subarray(Math.max(0, to - WINDOW_BYTES) - start, to - start))
    if (checkAt(at) !== expected) throw new FileChanged()

    const chunk = bytes.subarray(at - start)
    if (chunk.includes(GAP)) gapOffset = Math.min(gapOffset, at + chunk.indexOf(GAP))
    const firstLine = splitter.lineNumber
    const takesRest = keepsRest && end === content.size && chunk.at(-1) !== 0x0a
    const { error } = splitter.write(takesRest ? [{ chunk }, { chunk: '\n' }] : [{ chunk }])
    if (error !== undefined) throw error
    const reached = takesRest ? end : at + chunk.lastIndexOf(0x0a) + 1
    if (reached > at) {
      let [line, lineStart] = [firstLine, 0]
      const located = invalid.map(item => {
        for (; line < item.error.line!; line++) lineStart = chunk.indexOf(0x0a, lineStart) + 1
        return { ...item, offset: line === firstLine ? offset : at + lineStart }
      })
      offset = reached
      yield {
        entries,
        invalid: located,
        offset,
        check: checkAt(offset),
        gapOffset: gapOffset < offset ? gapOffset : undefined,
      }
      if (gapOffset < offset) gapOffset = Infinity
      entries = []
      invalid = []
    }
    expected = checkAt(end)
    at = end
  }
}

function parseLine(parse: NonNullable<FollowFilesOptions['parse']>, line: string, path: string) {
  let entry: EntryInput<unknown> | undefined
  try {
    entry = parse(line, path)
  } catch (cause) {
    throw new WalError('WAL_INVALID_ENTRY', `parse() rejected the line: ${reasonOf(cause)}`, { cause })
  }
  return entry === undefined ? undefined : toEntry('parse()', entry, undefined)
}
