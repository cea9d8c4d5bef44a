import { lstat, rename, rm } from 'node:fs/promises'
import { dirname, resolve } from 'node:path'
import { type CopyReport, copyWal } from '../admin/copy.js'
import { inspectWal } from '../admin/inspect.js'
import { followWal } from '../api/follow.js'
import { openWal } from '../api/open.js'
import { bytes } from '../codec/encodings/encoding.js'
import type { Encoding, WalOptions, WalReader } from '../core/types.js'
import { nodeFileSystem } from '../file-system/node.js'
import { ENCODING_NAMES, encodingNamed, logger } from './open.js'
import { oneOf, wholeNumber } from './parse.js'
import { note } from './print.js'
import { withProgress } from './progress.js'
import { type Context, UsageError } from './run.js'
import { countText, plural } from './text.js'

interface Options {
  encoding?: string
  logFormat?: string
  from?: string
  progress?: boolean
}

/** `walrus copy`: the entries of a log in a new one, with another encoding or format if it is told so; beside a writer too. */
export async function run([from, to]: [string, string], options: Options, context: Context): Promise<void> {
  await refuseWhatIsThere(to)
  const stored = await inspectWal(from)
  const encoding = oneOf('--encoding', options.encoding, ENCODING_NAMES) ?? stored.encoding
  const format = oneOf('--log-format', options.logFormat, ['binary', 'ndjson']) ?? stored.format
  const first = wholeNumber('--from', options.from) ?? stored.firstIndex
  const draft = `${resolve(to)}.copying`
  const reader = await followWal(from, { logger })
  try {
    const opening: WalOptions = { format, startIndex: first, sync: 'never' }
    const copied = await intoDraft(draft, opening, { reader, encoding: relabeling(encoding) }, options, context)
    await rename(draft, resolve(to))
    await nodeFileSystem.syncDirectory(dirname(resolve(to)))
    tell(to, copied, { first, encoding, format })
  } finally {
    await reader.close()
  }
}

interface Source {
  reader: WalReader<Buffer>
  encoding: Encoding<Buffer, unknown>
}

/** What does not come to its end leaves nothing; where a copy was killed, the next one goes on with what it has left. */
async function intoDraft(
  draft: string,
  opening: WalOptions,
  { reader, encoding }: Source,
  ...[{ progress }, context]: [Options, Context]
): Promise<CopyReport> {
  const wal = await openWal(draft, { ...opening, encoding, logger })
  try {
    const { signal, isTerminal } = context
    return await withProgress('copying', { isTerminal, progress }, onProgress =>
      copyWal(reader, wal, { from: opening.startIndex!, signal, ...(onProgress && { onProgress }) }),
    ).finally(() => wal.close())
  } catch (error) {
    await rm(draft, { recursive: true, force: true })
    throw error
  }
}

/**
 * All built-in encodings but their own name store what they are as it is read by the others: text and JSON are UTF-8. So bytes are
 * copied as they are, once the encoding that they get has shown that it can read them.
 */
function relabeling(name: string): Encoding<Buffer, unknown> {
  const target = encodingNamed(name)
  return {
    name,
    encode(data) {
      target.decode(data)
      return data
    },
    decode: bytes().decode,
  }
}

async function refuseWhatIsThere(path: string): Promise<void> {
  const found = await lstat(path).catch(error => {
    if (error.code === 'ENOENT') return undefined
    throw error
  })
  if (found !== undefined) throw new UsageError(`${path} exists already; remove it, or give another name`)
}

function tell(
  to: string,
  { lastIndex, consumers, lostConsumers }: CopyReport,
  { first, encoding, format }: { first: number; encoding: string; format: string },
): void {
  const entries = lastIndex - first + 1
  const range = entries === 0 ? '' : `, ${countText(first)} to ${countText(lastIndex)}`
  note(`${to}: ${plural(entries, 'entry', 'entries')}${range}, encoding ${encoding}, format ${format}`)
  note(
    'With them came index, term, timestamp, headers, transactions and the bounds of batches. The copy is a log of its own:',
  )
  note('epochs and checksums stayed behind. walrus backup keeps these too.')
  if (consumers.length > 0) note(`Places of consumers: ${consumers.join(', ')}`)
  for (const { name, error } of lostConsumers) note(`The place of ${name} was left behind: ${error.message}`)
}
