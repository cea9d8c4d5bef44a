/* The content codings of a response that the forwarder can read. */

import type { IncomingMessage } from 'node:http'
import { pipeline, type Readable } from 'node:stream'
import { builtin } from '../../util/builtins.js'

const DECODERS = new Map<string, 'createUnzip' | 'createBrotliDecompress'>([
  ['gzip', 'createUnzip'],
  ['deflate', 'createUnzip'],
  ['br', 'createBrotliDecompress'],
])

/** Whether the value of an Accept-Encoding header lists only such codings. */
export function canDecode(acceptEncoding = ''): boolean {
  return acceptEncoding.split(',').every(coding => DECODERS.has(coding.trim().toLowerCase()))
}

/** Destroying the result also destroys the response, and the errors of the response reach its readers. */
export function decoded(response: IncomingMessage): Readable {
  const create = DECODERS.get(response.headers['content-encoding']?.toLowerCase() ?? '')
  return create === undefined ? response : pipeline(response, builtin('zlib')[create](), () => {})
}
