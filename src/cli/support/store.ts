import { readFile, stat } from 'node:fs/promises'
import { OBJECTS_PREFIX } from '../../extensions/ship/archive/archive.js'
import { OLDER_KEYS } from '../../extensions/ship/archive/object.js'
import { directoryStore } from '../../extensions/ship/stores/directory-store.js'
import { s3 } from '../../extensions/ship/stores/s3.js'
import type { ArchiveStore } from '../../extensions/ship/stores/store.js'
import type { KeySource } from '../../extensions/ship/types.js'
import { orUndefined } from '../../util/promises.js'
import { isNatsUrl, UsageError } from './run.js'

/** Flags shared by the archive commands. */
export interface StoreOptions {
  endpoint?: string
  region?: string
  virtualHost?: boolean
  keyFile?: string[]
}

export const S3_FLAGS = ['endpoint', 'region', 'virtualHost'] as const

/** Throws if one of the flags is set, so that none is silently ignored. */
export function rejectFlags<O>(options: O, names: readonly (keyof O & string)[], reason: string): void {
  const name = names.find(name => options[name] !== undefined)
  if (name !== undefined) throw new UsageError(`--${name.replace(/[A-Z]/g, '-$&').toLowerCase()} ${reason}`)
}

/** `location` is `s3://bucket/prefix` or a directory. */
export function openStore(location: string, options: StoreOptions): ArchiveStore {
  const [, bucket, prefix] = /^s3:\/\/([^/]+)(?:\/(.*?))?\/?$/.exec(location) ?? []
  const { endpoint, region, virtualHost } = options
  if (bucket !== undefined) return s3({ bucket, prefix, endpoint, region, virtualHost })
  if (isNatsUrl(location))
    throw new UsageError(
      'A log in JetStream has no archive. The command works on the archive of a backup, which "walrus-wal backup" makes',
    )
  if (location.includes('://'))
    throw new UsageError('The archive must be s3://bucket/prefix or a directory, not another kind of URL')
  rejectFlags(options, S3_FLAGS, 'requires an s3:// archive')
  return directoryStore(location)
}

/** Distinguishes an archive from a backup, which is a log directory. */
export async function isArchive(location: string): Promise<boolean> {
  return location.includes('://') || (await orUndefined(stat(`${location}/${OBJECTS_PREFIX}`))) !== undefined
}

/** The last key encrypts. A file does not say which id its key has, so every key is tried for an older id. */
export async function readKey({ keyFile }: StoreOptions): Promise<KeySource | undefined> {
  if (keyFile === undefined) return undefined
  const keys = await Promise.all(keyFile.map(readKeyFile))
  return Object.assign(() => keys.at(-1)!, { [OLDER_KEYS]: keys.slice(0, -1) })
}

async function readKeyFile(keyFile: string): Promise<Buffer> {
  const bytes = await readFile(keyFile).catch(error => {
    // The message has the path, and a user may have passed the key in its place.
    throw new UsageError(`Cannot read --key-file (${error.code}). Pass the path of a file that contains the key`)
  })
  const text = bytes.toString('latin1').trim()
  const key = /^[0-9a-f]{64}$/i.test(text) ? Buffer.from(text, 'hex') : bytes
  if (key.length !== 32)
    throw new UsageError(`--key-file must contain 32 bytes or 64 hex digits, but ${keyFile} has ${bytes.length} bytes`)
  return key
}
