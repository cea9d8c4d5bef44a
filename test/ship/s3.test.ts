import { createHash } from 'node:crypto'
import { describe, expect, it, vi } from 'vitest'
import { type S3Options, S3Store, s3 } from '../../src/ship/s3.js'
import type { StoreError } from '../../src/ship/store-error.js'

const OPTIONS: S3Options = {
  endpoint: 'http://store.example:9000',
  bucket: 'backups',
  prefix: 'orders',
  credentials: { accessKeyId: 'id', secretAccessKey: 'secret' },
}
interface Sent {
  method: string
  url: string
  headers: Headers
  body: RequestInit['body']
}

/** A store whose answers are given one after the other; the last one is given for ever. */
function storeAnswering(answers: (() => Response | Promise<Response>)[], options: Partial<S3Options> = {}) {
  const sent: Sent[] = []
  const fetcher = (async (url: string, init: RequestInit) => {
    sent.push({
      method: init.method!,
      url,
      headers: init.headers as Headers,
      body: init.body,
    })
    return (answers.length > 1 ? answers.shift()! : answers[0]!)()
  }) as typeof fetch
  return { store: new S3Store({ ...OPTIONS, ...options }, fetcher), sent }
}

const fails = (status: number, code = '', headers: Record<string, string> = {}) => {
  const body =
    code === '' ? '' : `<?xml version="1.0"?><Error><Code>${code}</Code><Message>because &amp; why</Message></Error>`
  return () => new Response(body, { status, headers })
}
const ok =
  (body: string | null = null, status = 200, headers: Record<string, string> = {}) =>
  () =>
    new Response(body, { status, headers })
const thrown = (call: Promise<unknown>): Promise<StoreError> =>
  call.then(
    () => Promise.reject(new Error('it resolved')),
    error => error as StoreError,
  )

describe('s3', () => {
  it('stores under a condition, with a body that is signed and summed twice', async () => {
    const { store, sent } = storeAnswering([ok()])
    const bytes = Buffer.from('a body')
    expect(await store.putIfAbsent('objects/1', bytes)).toBe('created')
    const digest = createHash('sha256').update(bytes).digest()
    const { method, url, headers, body } = sent[0]!
    expect([method, url]).toEqual(['PUT', 'http://store.example:9000/backups/orders/objects/1'])
    expect(await new Response(body).text()).toBe('a body')
    expect(headers.get('content-length')).toBe('6')
    expect(headers.get('if-none-match')).toBe('*')
    expect(headers.get('x-amz-content-sha256')).toBe(digest.toString('hex'))
    expect(headers.get('x-amz-checksum-sha256')).toBe(digest.toString('base64'))
    expect(headers.get('authorization')).toMatch(
      /SignedHeaders=[^,]*if-none-match[^,]*x-amz-checksum-sha256[^,]*x-amz-content-sha256/,
    )
  })

  it.each([412, 304])('takes %i for a name that is taken', async status => {
    const { store } = storeAnswering([() => new Response(null, { status })])
    expect(await store.putIfAbsent('objects/1', Buffer.from('a'))).toBe('exists')
  })

  it.each([
    [409, 'ConditionalRequestConflict', 'unknown'],
    [503, 'SlowDown', 'unknown'],
    [500, 'InternalError', 'unknown'],
    [429, '', 'unknown'],
    [400, 'BadDigest', 'misconfigured'],
    [507, 'InsufficientStorage', 'full'],
    [403, 'SignatureDoesNotMatch', 'refused'],
    [403, 'AccessDenied', 'refused'],
    [400, 'ExpiredToken', 'refused'],
    [404, 'XAdminUserNotFound', 'refused'],
    [400, 'AuthorizationHeaderMalformed', 'refused'],
    [404, 'NoSuchBucket', 'misconfigured'],
    [404, '', 'misconfigured'],
    [409, 'ObjectParentIsFile', 'misconfigured'],
    [400, 'InvalidRequest', 'misconfigured'],
    [411, 'MissingContentLength', 'misconfigured'],
    [501, 'NotImplemented', 'unsupported'],
    [301, 'PermanentRedirect', 'misconfigured'],
  ] as const)('means by %i %s: %s', async (status, code, kind) => {
    const { store } = storeAnswering([fails(status, code)])
    const error = await thrown(store.putIfAbsent('objects/1', Buffer.from('a')))
    expect(error).toMatchObject({ name: 'StoreError', kind, status })
    expect(error.message).toContain(String(status))
  })

  it('does not know what became of a request that was cut off', async () => {
    const { store } = storeAnswering([() => Promise.reject(new TypeError('fetch failed'))])
    expect(await thrown(store.putIfAbsent('objects/1', Buffer.from('a')))).toMatchObject({ kind: 'unknown' })
  })

  it('sends the same body again, three times, where it was damaged on its way', async () => {
    const { store, sent } = storeAnswering([fails(400, 'BadDigest'), fails(400, 'XAmzContentSHA256Mismatch'), ok()])
    expect(await store.putIfAbsent('objects/1', Buffer.from('a'))).toBe('created')
    expect(sent).toHaveLength(3)
  })

  it('tells what is absent from what cannot be told', async () => {
    const { store } = storeAnswering([fails(404, 'NoSuchKey')])
    expect(await store.get('objects/1')).toBeUndefined()
    const other = storeAnswering([fails(404)]).store
    expect(await thrown(other.get('objects/1'))).toMatchObject({ kind: 'misconfigured' })
  })

  it('asks for other credentials once, and uses them', async () => {
    const keys = ['old', 'new']
    const { store, sent } = storeAnswering([fails(403, 'ExpiredToken'), ok('bytes')], {
      credentials: async () => ({ accessKeyId: keys.shift()!, secretAccessKey: 's', sessionToken: 't' }),
    })
    expect(Buffer.from((await store.get('objects/1'))!).toString()).toBe('bytes')
    expect(sent.map(({ headers }) => /Credential=(\w+)/.exec(headers.get('authorization')!)![1])).toEqual([
      'old',
      'new',
    ])
    const refused = storeAnswering([fails(403, 'ExpiredToken')], {
      credentials: () => ({ accessKeyId: 'a', secretAccessKey: 'b' }),
    })
    expect(await thrown(refused.store.get('objects/1'))).toMatchObject({ kind: 'refused' })
    expect(refused.sent).toHaveLength(2)
  })

  it("signs with the store's time where the clocks differ", async () => {
    const date = new Date(Date.now() + 20 * 60_000)
    const skewed = fails(403, 'RequestTimeTooSkewed', { date: date.toUTCString() })
    const told: unknown[] = []
    const warn = (fields: object) => void told.push(fields)
    const { store, sent } = storeAnswering([skewed, ok('bytes')], {
      logger: { debug() {}, info() {}, warn, error() {} },
    })
    await store.get('objects/1')
    const day = (n: number) => sent[n]!.headers.get('x-amz-date')!
    expect(day(0)).not.toBe(day(1))
    expect(day(1).slice(0, 13)).toBe(date.toISOString().replace(/[:-]/g, '').slice(0, 13))
    expect(told).toHaveLength(1)
    expect(await thrown(storeAnswering([skewed]).store.get('objects/1'))).toMatchObject({ kind: 'refused' })
  })

  it('reads a part of an object, and refuses another part', async () => {
    const range = { start: 2, end: 5 }
    const part = (body: string, status = 206, said = 'bytes 2-4/10') =>
      storeAnswering([ok(body, status, { 'content-range': said })])
    const { store, sent } = part('cde')
    expect(Buffer.from((await store.get('a', { range }))!).toString()).toBe('cde')
    expect(sent[0]!.headers.get('range')).toBe('bytes=2-4')
    expect(Buffer.from((await part('abcdefghij', 200).store.get('a', { range }))!).toString()).toBe('cde')
    for (const bad of [part('abc', 206, 'bytes 0-2/10'), part('cdef'), part('ab', 200)])
      expect(await thrown(bad.store.get('a', { range }))).toMatchObject({ kind: 'damaged' })
    const short = storeAnswering([fails(416, 'InvalidRange')]).store
    expect(await thrown(short.get('a', { range }))).toMatchObject({ kind: 'damaged' })
  })

  it('lists page after page', async () => {
    const page = (keys: string[], next = '') =>
      ok(
        `<ListBucketResult><IsTruncated>${next !== ''}</IsTruncated>${keys
          .map(key => `<Contents><Key>${key}</Key><Size>7</Size></Contents>`)
          .join('')}${next && `<NextContinuationToken>${next}</NextContinuationToken>`}</ListBucketResult>`,
      )
    const { store, sent } = storeAnswering([
      page(['orders/objects/2', 'other/objects/9'], 'to&amp;ken'),
      page(['orders/objects/1']),
    ])
    expect(await store.list('objects/')).toEqual([
      { name: 'objects/2', bytes: 7 },
      { name: 'objects/1', bytes: 7 },
    ])
    expect(sent[1]!.url).toContain('continuation-token=to%26ken')
    const endless = '<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>'
    expect(await thrown(storeAnswering([ok(endless)]).store.list(''))).toMatchObject({ kind: 'misconfigured' })
    expect(await thrown(storeAnswering([ok('<ListBucketResult>')]).store.list(''))).toMatchObject({ kind: 'unknown' })
  })

  it('takes what is kept on purpose for kept', async () => {
    expect(await thrown(storeAnswering([fails(403, 'AccessDenied')]).store.delete('a'))).toMatchObject({
      kind: 'retained',
    })
    expect(await thrown(storeAnswering([fails(403, 'InvalidAccessKeyId')]).store.delete('a'))).toMatchObject({
      kind: 'refused',
    })
    await storeAnswering([ok(null, 204)]).store.delete('a')
  })

  it.each(['a//b', '/a', 'a/', './a', 'a/../b', 'a\\b', `a/${'x'.repeat(200)}`])('refuses the prefix %s', prefix => {
    expect(() => s3({ ...OPTIONS, prefix })).toThrow(/'prefix' of s3\(\)/)
  })

  it('encodes a prefix, and puts the bucket where it is asked for', async () => {
    const { store, sent } = storeAnswering([ok('x')], { prefix: 'a+b/ä (1)', virtualHost: true })
    await store.get('archive')
    expect(sent[0]!.url).toBe('http://backups.store.example:9000/a%2Bb/%C3%A4%20%281%29/archive')
  })

  it.each([{ endpoint: 'nowhere' }, { bucket: 'a/b' }, { region: '' }])('refuses %o', options => {
    expect(() => s3({ ...OPTIONS, ...options })).toThrow(expect.objectContaining({ code: 'WAL_INVALID_OPTION' }))
  })

  it('says that the package it signs with is not installed', async () => {
    vi.doMock('aws4fetch', () => {
      throw new Error('Cannot find package')
    })
    try {
      expect(await thrown(s3(OPTIONS).get('archive'))).toMatchObject({
        kind: 'unsupported', // Which no archive tries again.
        message: expect.stringContaining('npm install aws4fetch'),
      })
    } finally {
      vi.doUnmock('aws4fetch')
    }
  })

  it('does not show a secret in what it says', () => {
    const credentials = { accessKeyId: 'id', secretAccessKey: 1 } as never
    expect(() => s3({ ...OPTIONS, credentials })).toThrow(/^(?!.*secret: )/)
  })
})
