import { StoreError, type StoreErrorKind } from './store-error.js'

/** An answer that is no success. */
export interface S3Failure {
  status: number
  /** What the store calls it; '' where the answer does not say. */
  code: string
  message: string
}

const CREDENTIALS = new Set([
  'InvalidToken',
  'ExpiredToken',
  'ExpiredTokenException',
  'TokenRefreshRequired',
  'AuthorizationHeaderMalformed',
  'InvalidAccessKeyId',
  'XAdminUserNotFound',
])
const DAMAGED_ON_ITS_WAY = new Set(['BadDigest', 'XAmzContentSHA256Mismatch', 'BadRequest', 'InvalidDigest'])
const FULL = new Set(['InsufficientStorage', 'XMinioStorageFull', 'QuotaExceeded', 'XMinioAdminBucketQuotaExceeded'])

/** Whether other credentials might do: asked for once, before the failure counts. */
export function concernsCredentials({ status, code }: S3Failure): boolean {
  return CREDENTIALS.has(code) || (status === 403 && !isSkewed(code)) || status === 401
}

/** Whether the store and this machine differ about the time. */
export function isSkewed(code: string): boolean {
  return code === 'RequestTimeTooSkewed'
}

/** Whether the store found other bytes than were signed: the same request again, a few times. */
export function isDamagedOnItsWay({ status, code }: S3Failure): boolean {
  return status === 400 && DAMAGED_ON_ITS_WAY.has(code)
}

/** What may be done about a failure; the rows of the mapping that docs/guides/archive.md has. */
function kindOf(failure: S3Failure): StoreErrorKind {
  const { status, code } = failure
  if (concernsCredentials(failure) || isSkewed(code)) return 'refused'
  if (status === 507 || FULL.has(code)) return 'full'
  if (status === 501) return 'unsupported'
  if (status === 416) return 'damaged'
  if (status === 409)
    return code === 'ConditionalRequestConflict' || code === 'OperationAborted' ? 'unknown' : 'misconfigured'
  if (status >= 500 || status === 429 || status === 408 || code === 'RequestTimeout' || code === 'SlowDown')
    return 'unknown'
  return 'misconfigured'
}

export function failureOf(doing: string, failure: S3Failure): StoreError {
  const { status, code, message } = failure
  const said = [code, message].filter(text => text !== '').join(': ') || 'no reason given'
  const lacks = status === 501 ? ' The store does not know a condition that keeps two writers apart.' : ''
  const text = `The store answered ${status} (${said}) while ${doing}.${lacks}`
  return new StoreError(kindOf(failure), text, { status, ...(code === '' ? {} : { storeCode: code }) })
}

/** Code and message of an error document; empty where there is none. */
export function readFailure(status: number, body: string): S3Failure {
  return { status, code: elementOf(body, 'Code') ?? '', message: elementOf(body, 'Message') ?? '' }
}

export interface ListPage {
  contents: { key: string; bytes: number }[]
  /** Where the next page begins; undefined: this was the last. */
  next: string | undefined
}

/** A page of ListObjectsV2. Throws a StoreError for one that is cut off, or does not say where the next one begins. */
export function readListPage(body: string): ListPage {
  if (!body.includes('</ListBucketResult>')) throw new StoreError('unknown', 'The store answered with half a list.')
  const contents = [...body.matchAll(/<Contents>([\s\S]*?)<\/Contents>/g)].map(([, inner]) => ({
    key: elementOf(inner!, 'Key') ?? '',
    bytes: Number(elementOf(inner!, 'Size')),
  }))
  const isTruncated = elementOf(body, 'IsTruncated') === 'true'
  const next = elementOf(body, 'NextContinuationToken')
  if (isTruncated && !next)
    throw new StoreError('misconfigured', 'The store says that its list goes on, and not where.')
  return { contents, next: isTruncated ? next : undefined }
}

function elementOf(xml: string, name: string): string | undefined {
  const found = new RegExp(`<${name}(?:\\s[^>]*)?>([\\s\\S]*?)</${name}>`).exec(xml)
  return found === null ? undefined : decodeEntities(found[1]!)
}

const ENTITIES: Readonly<Record<string, string>> = { amp: '&', lt: '<', gt: '>', quot: '"', apos: "'" }

function decodeEntities(text: string): string {
  return text.replace(/&(?:#x([0-9a-f]+)|#(\d+)|(\w+));/gi, (whole, hex, decimal, name) => {
    if (hex !== undefined) return String.fromCodePoint(Number.parseInt(hex, 16))
    if (decimal !== undefined) return String.fromCodePoint(Number(decimal))
    return ENTITIES[name] ?? whole
  })
}
