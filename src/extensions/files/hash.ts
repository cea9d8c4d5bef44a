import { builtin } from '../../util/builtins.js'

/** The first `length` characters of a SHA-256 digest, with six bits each. Producer ids store these. */
export function hash(data: string | Uint8Array, length: number): string {
  return builtin('crypto').createHash('sha256').update(data).digest('base64url').slice(0, length)
}
