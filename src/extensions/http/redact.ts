import querystring from 'node:querystring'
import { isError } from '../../common/errors.js'
import type { Request } from './request.js'

/*
 * Errors end up in logs, checkpoint files and dead letters, and servers repeat credentials in their answers, as in
 * "invalid token abc" or "Cannot POST /hooks/abc". Nothing says which parts of a request are secret, so every part that
 * could be is removed.
 */

const PUBLIC_HEADERS = ['accept', 'content-type', 'user-agent']
/** Any run of this many characters of a secret is removed, so that a cut or partly escaped copy is found too. */
const RUN_LENGTH = 8
/** Shorter values, such as the 1 of `?pretty=1`, would match ordinary text. Passwords are exempt from this minimum. */
const MIN_SECRET_LENGTH = 4

export function redact(text: string, request: Request): string {
  const secrets = secretsOf(request)
  const isHidden = new Uint8Array(text.length)

  const runs = new Set(secrets.flatMap(runsOf))
  for (let start = 0; runs.size > 0 && start + RUN_LENGTH <= text.length; start++) {
    if (runs.has(text.slice(start, start + RUN_LENGTH))) isHidden.fill(1, start, start + RUN_LENGTH)
  }

  // A short secret is removed only where it is a whole word.
  for (const secret of secrets.filter(({ length }) => length < RUN_LENGTH)) {
    const escaped = secret.replace(/\W/g, '\\$&')
    for (const { index } of text.matchAll(new RegExp(`(?<![a-zA-Z0-9])${escaped}(?![a-zA-Z0-9])`, 'g')))
      isHidden.fill(1, index, index + secret.length)
  }

  let result = ''
  let shownFrom = 0
  for (let start = isHidden.indexOf(1); start >= 0; start = isHidden.indexOf(1, shownFrom)) {
    result += `${text.slice(shownFrom, start)}[redacted]`
    const end = isHidden.indexOf(0, start)
    shownFrom = end < 0 ? text.length : end
  }
  return result + text.slice(shownFrom)
}

function runsOf(secret: string): string[] {
  return Array.from({ length: secret.length - RUN_LENGTH + 1 }, (_, start) => secret.slice(start, start + RUN_LENGTH))
}

/** An error from `check` may quote the response. It is changed in place, so that `onError` still sees its class. */
export function redactError(error: unknown, request: Request): unknown {
  if (typeof error === 'string') return redact(error, request)

  const seen = new Set<unknown>()
  for (let current = error; isError(current) && !seen.has(current); current = current.cause) {
    seen.add(current)
    for (const name of new Set(['stack', 'message', ...Object.keys(current)])) {
      const text: unknown = Reflect.get(current, name)
      const value = typeof text === 'string' ? redact(text, request) : text
      if (!Object.is(value, text)) Reflect.defineProperty(current, name, { value, writable: true })
    }
  }
  return error
}

function secretsOf({ url, headers }: Request): string[] {
  const headerValues = Object.entries(headers).flatMap(([name, value]) => (PUBLIC_HEADERS.includes(name) ? [] : value))
  const basic = /^Basic (.+)/i.exec(headers['authorization'] ?? '')?.[1] ?? ''
  const userAndPassword = Buffer.from(basic, 'base64').toString()
  const words = [...headerValues, userAndPassword].flatMap(value => [value, ...value.split(/[\s;,:="]+/)])

  const queryValues = url.search.split(/[?&]/).map(parameter => parameter.slice(parameter.indexOf('=') + 1))
  // Many webhook URLs have a token in their path. A short segment without a digit is a name, such as "ingest".
  const pathTokens = url.pathname.split('/').filter(segment => segment.length >= 12 || /\d/.test(segment))

  const candidates = [...words, url.username, ...queryValues, ...url.searchParams.values(), ...pathTokens]
  const secrets = [...candidates.filter(({ length }) => length >= MIN_SECRET_LENGTH), url.password]
  const spellings = secrets.flatMap(secret => [secret, querystring.unescape(secret), querystring.escape(secret)])
  return [...new Set(spellings)].filter(secret => secret !== '')
}
