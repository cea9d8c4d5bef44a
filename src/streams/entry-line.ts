import { types } from 'node:util'
import { WalError } from '../core/errors.js'
import type { Entry } from '../core/types.js'

/** An entry as a line of JSON. Its data is to be what JSON can say, or bytes, which become `base64`. */
export function entryLine<T>({ data, index, term, timestamp, transactionId, checksum, headers }: Entry<T>): string {
  const head = JSON.stringify({ index, term, timestamp, transactionId, checksum, headers }).slice(0, -1)
  if (types.isUint8Array(data)) {
    const bytes = Buffer.from(data.buffer, data.byteOffset, data.byteLength)
    return `${head},"base64":"${bytes.toString('base64')}"}\n`
  }
  return `${head},"data":${textOf(index, data)}}\n`
}

function textOf(index: number, data: unknown): string {
  let text: string | undefined
  let cause: unknown
  try {
    text = JSON.stringify(data)
  } catch (error) {
    cause = error
  }
  if (text !== undefined) return text
  const message = `The data of entry ${index} cannot be said in JSON, as readable({ as: 'ndjson' }) has to: map the entries yourself.`
  throw new WalError('WAL_INVALID_ENTRY', message, { index, cause })
}
