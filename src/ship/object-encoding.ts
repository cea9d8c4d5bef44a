import { createCipheriv, createDecipheriv, createHash, randomBytes, webcrypto } from 'node:crypto'
import { promisify } from 'node:util'
import zlib from 'node:zlib'
import { WalError } from '../core/errors.js'
import {
  BOUND_BYTES,
  type Compression,
  decodeObjectHeader,
  encodeObjectHeader,
  OBJECT_HEADER_BYTES,
  type ObjectHeader,
  objectBytes,
} from './object-header.js'

/** What content is encrypted with: 32 bytes, and what they are called in the header of every object. */
export interface SealingKey {
  id: string
  bytes: Uint8Array
}

/** Gives the key of that name. Asked once for each name and run; what it throws ends the run. */
export type KeySource = (keyId: string) => Uint8Array | Promise<Uint8Array>

export interface Sealing {
  compression: Compression
  key: SealingKey | undefined
}

type Codec = (bytes: Uint8Array, options?: object) => Promise<Buffer>

/** Node.js has zstd from 22.15 on, and its types of 20 do not know it. */
const { zstdCompress, zstdDecompress } = zlib as unknown as Record<string, Parameters<typeof promisify>[0] | undefined>
export const hasZstd = zstdCompress !== undefined && zstdDecompress !== undefined
const brotli = promisify(zlib.brotliCompress) as Codec
const unbrotli = promisify(zlib.brotliDecompress) as Codec
const zstd = (zstdCompress === undefined ? undefined : promisify(zstdCompress)) as Codec | undefined
const unzstd = (zstdDecompress === undefined ? undefined : promisify(zstdDecompress)) as Codec | undefined

/** Quick rather than small: a log goes on being written meanwhile. */
const BROTLI = { params: { [zlib.constants.BROTLI_PARAM_QUALITY]: 3 } }
const NONCE_BYTES = 12
const TAG_BYTES = 16
/** From here on a digest by the thread pool costs less than the event loop's time. */
const ASYNC_DIGEST_BYTES = 256 << 10

type HeaderFields = Omit<
  ObjectHeader,
  'storedStateBytes' | 'storedPayloadBytes' | 'stateBytes' | 'payloadBytes' | 'digest' | 'compression' | 'keyId'
>

/** An object as it is stored. */
export interface SealedObject {
  header: ObjectHeader
  bytes: Buffer
}

export async function sealObject(
  fields: HeaderFields,
  content: { state: Buffer; payload: Buffer },
  { compression, key }: Sealing,
  allocate: (size: number) => Buffer = size => Buffer.allocUnsafeSlow(size),
): Promise<SealedObject> {
  const header: ObjectHeader = {
    ...fields,
    compression,
    keyId: key?.id,
    stateBytes: content.state.length,
    payloadBytes: content.payload.length,
    storedStateBytes: 0,
    storedPayloadBytes: 0,
    digest: '',
  }
  const bound = encodeObjectHeader(header).subarray(0, BOUND_BYTES)
  const seal = async (part: Buffer, which: Which) => {
    const small = await compress(part, compression)
    return key === undefined ? small : encrypt(small, key.bytes, bound, which)
  }
  const state = await seal(content.state, 'state')
  const payload = await seal(content.payload, 'payload')
  const bytes = allocate(OBJECT_HEADER_BYTES + state.length + payload.length)
  state.copy(bytes, OBJECT_HEADER_BYTES)
  payload.copy(bytes, OBJECT_HEADER_BYTES + state.length)
  header.storedStateBytes = state.length
  header.storedPayloadBytes = payload.length
  header.digest = await sha256(bytes.subarray(OBJECT_HEADER_BYTES))
  encodeObjectHeader(header).copy(bytes)
  return { header, bytes }
}

/** Why an object is not what it should be, in words; undefined: it is whole. */
export async function damageOf(bytes: Uint8Array): Promise<string | undefined> {
  const reading = decodeObjectHeader(bytes)
  if (reading.kind === 'corrupt') return 'has no readable header'
  if (reading.kind === 'unsupported') return `was written by a later version of walrus-wal (${reading.version})`
  const expected = objectBytes(reading.header)
  if (bytes.length !== expected) return `has ${bytes.length} bytes instead of ${expected}`
  if ((await sha256(bytes.subarray(OBJECT_HEADER_BYTES))) !== reading.header.digest)
    return 'has another content than was stored'
  return undefined
}

type Which = 'state' | 'payload'

/** State or payload of an object that is whole. Throws WAL_MISMATCH where the key is another one than it was sealed with. */
export async function openPart(
  bytes: Buffer,
  header: ObjectHeader,
  which: Which,
  key: Uint8Array | undefined,
): Promise<Buffer> {
  const start = OBJECT_HEADER_BYTES + (which === 'state' ? 0 : header.storedStateBytes)
  const length = which === 'state' ? header.storedStateBytes : header.storedPayloadBytes
  const stored = bytes.subarray(start, start + length)
  const bound = bytes.subarray(0, BOUND_BYTES)
  const small = header.keyId === undefined ? stored : decrypt(stored, key, { bound, which, keyId: header.keyId })
  return decompress(small, header.compression, which === 'state' ? header.stateBytes : header.payloadBytes)
}

/** SHA-256 as hex digits. */
export async function sha256(bytes: Uint8Array): Promise<string> {
  if (bytes.length < ASYNC_DIGEST_BYTES) return createHash('sha256').update(bytes).digest('hex')
  return Buffer.from(await webcrypto.subtle.digest('SHA-256', bytes)).toString('hex')
}

function compress(bytes: Buffer, compression: Compression): Promise<Buffer> | Buffer {
  if (compression === 'none' || bytes.length === 0) return bytes
  if (compression === 'brotli') return brotli(bytes, BROTLI)
  return zstd!(bytes)
}

async function decompress(bytes: Buffer, compression: Compression, length: number): Promise<Buffer> {
  if (compression === 'none' || length === 0) return bytes
  const inflate = compression === 'brotli' ? unbrotli : unzstd
  if (inflate === undefined) {
    const message =
      'The archive is compressed with zstd, which this Node.js does not have: it came with 22.15. Use a newer one.'
    throw new WalError('WAL_UNSUPPORTED', message)
  }
  return inflate(bytes, { maxOutputLength: length })
}

/** A nonce of its own for each part, in front; the tag behind. The header's beginning and which part it is are bound to it. */
function encrypt(bytes: Buffer, key: Uint8Array, bound: Buffer, which: Which): Buffer {
  const nonce = randomBytes(NONCE_BYTES)
  const cipher = createCipheriv('aes-256-gcm', key, nonce)
  cipher.setAAD(aadOf(bound, which))
  return Buffer.concat([nonce, cipher.update(bytes), cipher.final(), cipher.getAuthTag()])
}

function decrypt(
  stored: Buffer,
  key: Uint8Array | undefined,
  { bound, which, keyId }: { bound: Buffer; which: Which; keyId: string },
): Buffer {
  if (key === undefined) {
    const message = `The archive is encrypted with the key '${keyId}', and no key was given: give the option 'key'.`
    throw new WalError('WAL_MISMATCH', message)
  }
  try {
    const decipher = createDecipheriv('aes-256-gcm', key, stored.subarray(0, NONCE_BYTES))
    decipher.setAAD(aadOf(bound, which))
    decipher.setAuthTag(stored.subarray(-TAG_BYTES))
    return Buffer.concat([decipher.update(stored.subarray(NONCE_BYTES, -TAG_BYTES)), decipher.final()])
  } catch (cause) {
    const message = `The key '${keyId}' that was given is another one than the archive was encrypted with: nothing can be read with it.`
    throw new WalError('WAL_MISMATCH', message, { cause })
  }
}

function aadOf(bound: Buffer, which: Which): Buffer {
  return Buffer.concat([bound, Buffer.from(which, 'latin1')])
}
