import type { Logger } from '../core/types.js'
import { checkOptions, type OptionRule, objectWith, rules } from '../core/validate.js'
import { systemClock } from '../util/clock.js'
import { failureOf, isDamagedOnItsWay, readListPage } from './s3-answers.js'
import { type CredentialsSource, type S3Answer, S3Requests } from './s3-request.js'
import type { ArchiveStore, StoreCallOptions, StoredObject, StoreGetOptions } from './store.js'
import { StoreError } from './store-error.js'

/** Options of `s3`. */
export interface S3Options {
  /** The address of the service, such as `https://s3.eu-central-1.amazonaws.com`. */
  endpoint: string
  /** It must be there. */
  bucket: string
  /**
   * What the names of all objects begin with, without a slash at its end: `backups/orders`. Each archive needs one of its own. Default: none.
   */
  prefix?: string
  /**
   * Keys, or a function that gives them: it is asked at the first request, and again when the store refuses what it gave.
   */
  credentials: CredentialsSource
  /** Default `'us-east-1'`. */
  region?: string
  /** True: the bucket's name is part of the host's, as some services ask for. Default false: it is the beginning of the path. */
  virtualHost?: boolean
  /** Is told where the clocks differ. Default: silence. */
  logger?: Logger
}

const text = (must: string, holds: (value: string) => boolean): OptionRule => ({
  must,
  isType: value => typeof value === 'string',
  holds: value => holds(value as string),
})
const optionRules = {
  endpoint: { ...text('be an http or https address', isAddress), required: true as const },
  bucket: {
    ...text('be the name of a bucket: 3 to 63 of a-z 0-9 . - _', value => /^[\w.-]{3,63}$/.test(value)),
    required: true as const,
  },
  prefix: text(
    "be parts of 1 to 199 bytes with one '/' between them, none of them '.' or '..', and no slash or backslash elsewhere",
    isPrefix,
  ),
  credentials: {
    must: 'be { accessKeyId, secretAccessKey, sessionToken? } or a function that gives them',
    isType: (value: unknown) => typeof value === 'function' || isCredentials(value),
    required: true as const,
  },
  region: text('be the name of a region', value => value !== ''),
  virtualHost: rules.boolean,
  logger: objectWith('debug', 'info', 'warn', 'error'),
}

/** The same request is made so often where its body was damaged on its way. */
const DAMAGED_ATTEMPTS = 3

/**
 * Keeps an archive in a bucket of any service that speaks S3 and keeps `If-None-Match: *` on PUT, which is tried out when the archive is
 * made. Needs the package `aws4fetch`. WAL_INVALID_OPTION for options that will not do, a TypeError for those of a wrong type.
 */
export function s3(options: S3Options): ArchiveStore {
  checkOptions('s3()', options, optionRules)
  return new S3Store(options, (...given) => fetch(...given))
}

export class S3Store implements ArchiveStore {
  readonly name: string
  readonly releasesBuffer = true
  readonly #requests: S3Requests
  /** Address of the bucket. */
  readonly #bucket: string
  /** In front of every name: '' or with a slash at its end. */
  readonly #prefix: string

  constructor(
    { endpoint, bucket, prefix = '', credentials, region = 'us-east-1', virtualHost, logger }: S3Options,
    fetcher: typeof fetch,
  ) {
    this.name = `s3://${bucket}${prefix === '' ? '' : `/${prefix}`}`
    this.#prefix = prefix === '' ? '' : `${prefix}/`
    this.#bucket = addressOf(endpoint, bucket, virtualHost === true)
    this.#requests = new S3Requests({ clock: systemClock, region, credentials, logger, fetch: fetcher })
  }

  async putIfAbsent(name: string, bytes: Uint8Array, { signal }: StoreCallOptions = {}): Promise<'created' | 'exists'> {
    const doing = `storing ${name}`
    const headers = { 'if-none-match': '*', 'content-type': 'application/octet-stream' }
    for (let attempt = 1; ; attempt++) {
      try {
        const request = { method: 'PUT' as const, url: this.#urlOf(name), headers, body: bytes, signal, doing }
        const { status } = await this.#requests.send(request)
        if (status === 404) throw failureOf(doing, { status, code: 'NoSuchKey', message: '' })
        return status === 412 || status === 304 ? 'exists' : 'created'
      } catch (error) {
        if (!wasDamaged(error) || attempt === DAMAGED_ATTEMPTS) throw error
      }
    }
  }

  async get(name: string, { range, signal }: StoreGetOptions = {}): Promise<Uint8Array | undefined> {
    const doing = `reading ${name}`
    const headers: Record<string, string> =
      range === undefined ? {} : { range: `bytes=${range.start}-${range.end - 1}` }
    const answer = await this.#requests.send({ method: 'GET', url: this.#urlOf(name), headers, signal, doing })
    if (answer.status === 404) return undefined
    if (range !== undefined) return rangeOf(answer, range, doing)
    assertWhole(answer, doing)
    return answer.body
  }

  async delete(name: string, { signal }: StoreCallOptions = {}): Promise<void> {
    try {
      await this.#requests.send({ method: 'DELETE', url: this.#urlOf(name), signal, doing: `deleting ${name}` })
    } catch (error) {
      if (error instanceof StoreError && error.status === 403 && error.storeCode === 'AccessDenied')
        throw new StoreError('retained', error.message, { cause: error, status: 403, storeCode: 'AccessDenied' })
      throw error
    }
  }

  async list(prefix: string, { signal }: StoreCallOptions = {}): Promise<StoredObject[]> {
    const found: StoredObject[] = []
    for (let token: string | undefined, isFirst = true; isFirst || token !== undefined; isFirst = false) {
      const query = new Map([
        ['list-type', '2'],
        ['prefix', this.#prefix + prefix],
      ])
      if (token !== undefined) query.set('continuation-token', token)
      const url = `${this.#bucket}?${[...query].map(([key, value]) => `${key}=${encode(value)}`).join('&')}`
      const doing = `listing ${prefix}`
      const { status, body } = await this.#requests.send({ method: 'GET', url, signal, doing })
      if (status !== 200) throw failureOf(doing, { status, code: '', message: 'no list' })
      const page = readListPage(body.toString('utf8'))
      for (const { key, bytes } of page.contents)
        if (key.startsWith(this.#prefix)) found.push({ name: key.slice(this.#prefix.length), bytes })
      token = page.next
    }
    return found
  }

  #urlOf(name: string): string {
    return `${this.#bucket}${(this.#prefix + name).split('/').map(encode).join('/')}`
  }
}

function wasDamaged(error: unknown): boolean {
  return (
    error instanceof StoreError &&
    isDamagedOnItsWay({ status: error.status ?? 0, code: error.storeCode ?? '', message: '' })
  )
}

/** Stores differ in what they make of ranges: what came must be what was asked for. */
function rangeOf(
  { status, headers, body }: S3Answer,
  { start, end }: { start: number; end: number },
  doing: string,
): Buffer {
  if (status === 200 && body.length >= end) return body.subarray(start, end)
  const said = /^bytes (\d+)-(\d+)\//.exec(headers.get('content-range') ?? '')
  const isExact =
    status === 206 && Number(said?.[1]) === start && Number(said?.[2]) === end - 1 && body.length === end - start
  if (isExact) return body
  throw new StoreError(
    'damaged',
    `The store gave other bytes than ${start} to ${end - 1} (status ${status}, ${body.length} bytes) while ${doing}.`,
  )
}

function assertWhole({ headers, body, status }: S3Answer, doing: string): void {
  const length = headers.get('content-length')
  if (status === 200 && (length === null || Number(length) === body.length)) return
  throw new StoreError('unknown', `The store gave ${body.length} bytes of ${length} (status ${status}) while ${doing}.`)
}

/** Everything but the unreserved characters of RFC 3986: what stores and signers agree about. */
function encode(part: string): string {
  return encodeURIComponent(part).replace(/[!'()*]/g, c => `%${c.charCodeAt(0).toString(16).toUpperCase()}`)
}

function addressOf(endpoint: string, bucket: string, virtualHost: boolean): string {
  const url = new URL(endpoint)
  const base = url.pathname.replace(/\/+$/, '')
  return virtualHost
    ? `${url.protocol}//${bucket}.${url.host}${base}/`
    : `${url.protocol}//${url.host}${base}/${bucket}/`
}

function isAddress(value: string): boolean {
  return URL.canParse(value) && /^https?:$/.test(new URL(value).protocol)
}

function isPrefix(value: string): boolean {
  if (value === '') return true
  const isPart = (part: string) => part !== '' && part !== '.' && part !== '..' && Buffer.byteLength(part) < 200
  return !value.includes('\\') && value.split('/').every(isPart)
}

function isCredentials(value: unknown): boolean {
  const { accessKeyId, secretAccessKey } = (value ?? {}) as Record<string, unknown>
  return typeof accessKeyId === 'string' && typeof secretAccessKey === 'string'
}
