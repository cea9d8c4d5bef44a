import { bytes } from '../../codec/encodings/encoding.js'
import { joinSharedWal } from '../../extensions/shared/share.js'
import { escapeControls } from '../../util/printable.js'
import { withClosing } from '../../util/promises.js'
import { confirm } from '../support/confirm.js'
import { assertKnownEncoding, logger, openAsCommand, storedSettings } from '../support/open.js'
import { note } from '../support/print.js'
import { payloadConverter } from '../support/records.js'
import { type Context, UsageError } from '../support/run.js'
import { countText, plural } from '../support/text.js'

interface Options {
  data?: string
  yes?: boolean
  forceUnlock?: boolean
}

const DEFAULT_DATA = '{"type":"Erased"}'

export async function run([directory, key]: [string, string], options: Options, context: Context): Promise<void> {
  const { encoding: name, format, fileMode } = await storedSettings(directory)
  const payload = toPayload(name, options.data)
  const common = { encoding: { ...bytes(), name }, logger, signal: context.signal }
  const { forceUnlock } = options
  const wal =
    (await joinSharedWal(directory, common)) ??
    (await openAsCommand(directory, { ...common, format, fileMode, forceUnlock }))
  await withClosing(wal, async () => {
    const { first, last } = await wal.versions(key)
    const label = `'${escapeControls(key)}'`
    if (last === 0) throw new UsageError(`key ${label} has no entries`)
    if (first > last) return note(`${label} is already deleted`)
    const entries = `${plural(last - first + 1, 'entry', 'entries')} of ${label}`
    if (!options.yes) await confirm(`Delete ${entries}?`, context)
    // In a shared log, the key may have grown since the question.
    const index = await wal.deleteKey(key, payload, { expectedVersion: last })
    note(`deleted ${entries} with entry ${countText(index)}; their bytes stay on disk until "walrus-wal compact"`)
  })
}

function toPayload(encoding: string, data: string | undefined): Uint8Array {
  assertKnownEncoding(encoding, 'Call deleteKey() in your application')
  // Readers of another encoding might not be able to decode the default.
  if (data === undefined && !['json', 'text', 'bytes'].includes(encoding))
    throw new UsageError(`--data is required for the encoding ${encoding}`)
  try {
    return payloadConverter(encoding, {})(Buffer.from(data ?? DEFAULT_DATA))
  } catch (error) {
    throw new UsageError(`--data is not valid for the encoding ${encoding}: ${(error as Error).message}`)
  }
}
