import { resolve } from 'node:path'
import { BUILT_IN_NAMES } from '../../codec/encodings/built-in.js'
import { decodeData } from '../../codec/encodings/encoding.js'
import { holdKind } from '../../common/hold-kind.js'
import { internalsOf } from '../../common/internals.js'
import type { WalFollower } from '../../common/types/log.js'
import { assertNoneHidden } from '../../engine/errors.js'
import { assertProcessed, copyFilter } from '../../extensions/admin/copy-filter.js'
import { withIoErrors } from '../../file-system/io-error.js'
import { privilegedFileSystem } from '../../file-system/root.js'
import { convertLog } from '../../integrity/convert.js'
import { assertOutsideSource, assertTargetAbsent } from '../../segments/backup/backup.js'
import { assertIsLog, readManifest } from '../../segments/catalog/load.js'
import { withClosing } from '../../util/promises.js'
import { noteGaps } from '../support/entry-format.js'
import { encodingNamed, openReader } from '../support/open.js'
import { oneOf, wholeNumber } from '../support/parse.js'
import { note } from '../support/print.js'
import { withProgress } from '../support/progress.js'
import { type Context, UsageError } from '../support/run.js'
import { plural } from '../support/text.js'

interface Options {
  encoding?: string
  logFormat?: string
  from?: string
  forceUnlock?: boolean
}

export function run([source, target]: [string, string], options: Options, context: Context): Promise<void> {
  return withIoErrors(`copying ${source} to`, target, () => copy(source, target, options, context))
}

async function copy(source: string, target: string, options: Options, context: Context): Promise<void> {
  const { signal } = context
  const fs = privilegedFileSystem()
  const [directory, output] = [resolve(source), resolve(target)]
  assertOutsideSource(directory, output)
  await assertTargetAbsent(fs, output)
  await assertIsLog(fs, directory)

  const manifest = await readManifest(fs, directory)
  const requested = oneOf('--encoding', options.encoding, BUILT_IN_NAMES)
  const encoding = requested === undefined ? manifest.encoding : encodingNamed(requested).name
  const format = oneOf('--log-format', options.logFormat, ['binary', 'ndjson']) ?? manifest.format

  await withClosing(await openReader(directory, fs), async reader => {
    assertNoneHidden(reader)
    const { lastIndex } = reader
    const firstIndex = wholeNumber('--from', options.from) ?? reader.firstIndex
    if (firstIndex < reader.firstIndex || firstIndex > lastIndex + 1)
      throw new UsageError(`--from must be between ${reader.firstIndex} and ${lastIndex + 1}, got ${firstIndex}`)

    const { keptEntries, consumers, findings } = await withProgress('copying', context, async onProgress => {
      if (encoding !== manifest.encoding) await validatePayloads(reader, encoding, firstIndex, signal)
      const { log, consumers } = internalsOf(reader)!
      if (firstIndex > reader.firstIndex) assertProcessed(log, await consumers.storedPositions(), firstIndex - 1)
      const omitDeleted = await copyFilter(log, lastIndex, () => consumers.storedPositions())
      return convertLog(
        { fs, directory, output, firstIndex, format, encoding, omitDeleted, expected: { manifest, lastIndex } },
        { signal, onProgress, forceUnlock: options.forceUnlock },
      )
    })

    noteGaps(reader, firstIndex)
    for (const { kind, message } of findings)
      if (kind === 'torn') note(`walrus-wal: ${message} The copy omits it, as crash recovery would.`)
      else if (kind === 'snapshot') note(`Warning: keep ${source}, because ${message}`)
    note(`copied ${plural(keptEntries, 'entry', 'entries')} to ${target} (encoding ${encoding}, format ${format})`)
    for (const { name, error } of consumers)
      if (error === undefined) note(`copied the checkpoint of ${name}`)
      else if (holdKind(name) !== 'view') note(`consumer ${name} needs a seek: ${error.message}`)
  })
}

/** Payloads are never converted, so each one must already be valid in the new encoding. */
async function validatePayloads(
  reader: WalFollower<Buffer>,
  encodingName: string,
  from: number,
  signal: AbortSignal,
): Promise<void> {
  const encoding = encodingNamed(encodingName)
  const entries = reader.replay({ from, skipGaps: true, signal })
  for await (const { data, index } of entries) decodeData(encoding, data, index)
}
