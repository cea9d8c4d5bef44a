import { readFile, stat } from 'node:fs/promises'
import { directoryStore } from '../ship/directory-store.js'
import { MARKER_NAME } from '../ship/names.js'
import type { KeySource } from '../ship/object-encoding.js'
import { s3 } from '../ship/s3.js'
import type { ArchiveStore } from '../ship/store.js'
import { logger } from './open.js'
import { UsageError } from './run.js'

/** What the commands that use an archive take. */
export interface StoreOptions {
  endpoint?: string
  region?: string
  virtualHost?: boolean
  keyFile?: string
}

const S3_ADDRESS = /^s3:\/\/([^/]+)(?:\/(.*))?$/

/** The store that an argument names: `s3://bucket/prefix`, with credentials from the environment, or a directory. */
export function storeAt(address: string, { endpoint, region, virtualHost }: StoreOptions): ArchiveStore {
  const [, bucket, prefix] = S3_ADDRESS.exec(address) ?? []
  if (bucket === undefined) return directoryStore(address)
  const { env } = process
  const where = endpoint ?? env['AWS_ENDPOINT_URL_S3'] ?? env['AWS_ENDPOINT_URL']
  const named = region ?? env['AWS_REGION'] ?? env['AWS_DEFAULT_REGION']
  return s3({
    endpoint: where ?? `https://s3.${named ?? 'us-east-1'}.amazonaws.com`,
    bucket,
    ...(prefix === undefined ? {} : { prefix }),
    ...(named === undefined ? {} : { region: named }),
    ...(virtualHost === undefined ? {} : { virtualHost }),
    logger,
    credentials: credentialsOfEnvironment(),
  })
}

/** Whether an argument names an archive, and not a backup, which is the directory of a log. */
export async function isArchive(address: string): Promise<boolean> {
  if (S3_ADDRESS.test(address)) return true
  return (await stat(`${address}/${MARKER_NAME}`).catch(() => undefined))?.isFile() === true
}

/** The key of a file that holds 32 bytes, or as many in hex digits. */
export async function keyFrom({ keyFile }: StoreOptions): Promise<KeySource | undefined> {
  if (keyFile === undefined) return undefined
  const bytes = await readFile(keyFile).catch(error => {
    throw new UsageError(`--key-file: ${(error as Error).message}`)
  })
  const text = bytes.toString('latin1').trim()
  const key = /^[0-9a-f]{64}$/i.test(text) ? Buffer.from(text, 'hex') : bytes
  if (key.length !== 32)
    throw new UsageError(`--key-file takes a file of 32 bytes or 64 hex digits; ${keyFile} has ${bytes.length} bytes`)
  return () => key
}

function credentialsOfEnvironment() {
  const {
    AWS_ACCESS_KEY_ID: accessKeyId,
    AWS_SECRET_ACCESS_KEY: secretAccessKey,
    AWS_SESSION_TOKEN: token,
  } = process.env
  if (!accessKeyId || !secretAccessKey)
    throw new UsageError('s3:// needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the environment')
  return { accessKeyId, secretAccessKey, ...(token ? { sessionToken: token } : {}) }
}
