import { resolve } from 'node:path'
import { builtIn } from '../../codec/encodings/built-in.js'
import { bytes } from '../../codec/encodings/encoding.js'
import type { Manifest } from '../../codec/metadata/manifest.js'
import type { FileSystem } from '../../common/backend/file-system.js'
import type { Encoding } from '../../common/types/entries.js'
import type { Wal, WalFollower } from '../../common/types/log.js'
import type { WalOptions } from '../../common/types/opening.js'
import { followWal } from '../../file-backend/follow.js'
import { openWith } from '../../file-backend/open.js'
import { inheritedAccess } from '../../file-system/file-mode.js'
import { nodeFileSystem } from '../../file-system/node.js'
import { privilegedFileSystem } from '../../file-system/root.js'
import { assertIsLog, readManifest } from '../../segments/catalog/load.js'
import { MANIFEST_NAME } from '../../segments/model/name.js'
import { systemClock } from '../../util/clock.js'
import { note } from './print.js'
import { UsageError } from './run.js'

/** Prints warnings, errors, crash recovery and the uploads of views to standard error. */
export const logger = {
  debug() {},
  info: (fields: object, message?: string) =>
    ('copiedEntries' in fields || 'view' in fields) && logLine(fields, message),
  warn: logLine,
  error: logLine,
}

interface LogFields {
  error?: unknown
  err?: unknown
  view?: string
  views?: string[]
}

function logLine(fields: object, message?: string): void {
  if (message === undefined) return
  const { err, error = err, view, views } = fields as LogFields
  const names = view ?? views?.join(', ')
  const subject = names === undefined ? '' : ` (${names})`
  const reason = error instanceof Error ? `: ${error.message}` : ''
  note(`walrus-wal: ${message}${subject}${reason}`)
}

/** Returns a built-in encoding, or `bytes()` for a custom one, which the CLI cannot decode. */
export function encodingNamed(name: string): Encoding<unknown, unknown> {
  return builtIn(name) ?? (bytes() as Encoding<unknown, unknown>)
}

/** Text that bypassed a custom encoding would fail every replay, and would be plaintext in an encrypted log. */
export function assertKnownEncoding(name: string, advice: string): void {
  if (builtIn(name) !== undefined) return
  throw new UsageError(`the log has the custom encoding '${name}', which this command cannot apply. ${advice}`)
}

/** @throws WAL_NOT_FOUND, WAL_CORRUPT */
export async function storedSettings(
  directory: string,
): Promise<Pick<Manifest, 'encoding' | 'format' | 'facts'> & { fileMode: number | undefined }> {
  await assertIsLog(nodeFileSystem, resolve(directory))
  const { encoding, format, facts } = await readManifest(nodeFileSystem, resolve(directory))
  const { permissions } = await inheritedAccess(nodeFileSystem, resolve(directory, MANIFEST_NAME))
  return { encoding, format, facts, fileMode: permissions }
}

/** Opens a follower that returns the stored bytes. */
export function openReader(directory: string, fileSystem?: FileSystem): Promise<WalFollower<Buffer>> {
  // `fileSystem` would turn off the default of `inlineIo`.
  const isReal = fileSystem === undefined || fileSystem === privilegedFileSystem()
  return followWal(directory, { logger, fileSystem, inlineIo: isReal })
}

/** Like openWal(), but WAL_LOCKED advises a step that the user of a command can take. */
export function openAsCommand<In, Out>(
  directory: string,
  options: WalOptions & { encoding: Encoding<In, Out> },
  { lockAdvice = 'Stop that process, and run this command again.', keepsReport = true } = {},
): Promise<Wal<Out, In>> {
  return openWith(directory, options, systemClock, undefined, { lockAdvice, keepsReport }) as Promise<Wal<Out, In>>
}

/** Opens an existing log for writing, without decoding. */
export async function openWriter(directory: string, forceUnlock?: boolean): Promise<Wal<unknown, never>> {
  const { encoding, format, fileMode } = await storedSettings(directory)
  return openAsCommand(directory, { encoding: { ...bytes(), name: encoding }, format, fileMode, forceUnlock, logger })
}
