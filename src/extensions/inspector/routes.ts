import { brotliDecompressSync } from 'node:zlib'
import { WalError } from '../../common/errors.js'
import { isolateFailure, previewSeek, type SeekTarget, seekConsumer } from '../admin/consumer-changes.js'
import { FilterError } from '../admin/filter.js'
import { ASSETS } from './assets.js'
import { changeConsumer, consumerToChange } from './changes.js'
import { exportEntries, indexAt, MAX_PAGE_ENTRIES, readEntry, readRows, searchEntries } from './entries.js'
import { confirmTrim, deleteConsumer, listHolds, previewDeletion, trim } from './freeing.js'
import { HttpError, type HttpRequest, type HttpResponse, jsonResponse, textResponse } from './http.js'
import { listKeys, previousPage } from './keys.js'
import { isReadable, type Session } from './session.js'
import { readState, type StateConfig } from './state.js'
import { unreadableState } from './unreadable.js'
import { keyVersions, readStandings } from './versions.js'

/** Resolves to the JSON body of the response. */
type Route<Config = StateConfig> = (config: Config, query: URLSearchParams) => unknown

/** These also work on a log that cannot be read. */
const sessionRoutes: Readonly<Record<string, Route<Session>>> = {
  'GET api/state': (session, query) =>
    isReadable(session) ? readState(session, numberParam(query, 'since', 0)) : unreadableState(session),
  'POST api/verify': ({ verification }) => verification.start(),
  'DELETE api/verify': ({ verification }) => verification.stop(),
}

const routes: Readonly<Record<string, Route>> = {
  'GET api/entry': ({ log }, query) => readEntry(log.reader, numberParam(query, 'index')),
  'GET api/at': async ({ log }, query) => ({ index: await indexAt(log.reader, timeParam(query)) }),
  'GET api/rows': ({ log }, query) => readRows(log.reader, indexesParam(query)),
  'GET api/find': ({ log }, query) => searchEntries(log.reader, scanParams(query, 100)),
  'GET api/export': ({ log }, query) => exportEntries(log.reader, scanParams(query, 10_000)),
  'GET api/keys': ({ log }, query) => listKeys(log.reader, query.get('prefix') ?? '', query.get('after') ?? ''),
  'GET api/previous-keys': async ({ log }, query) => ({
    after: await previousPage(log.reader, query.get('prefix') ?? '', query.get('after') ?? ''),
  }),
  'GET api/versions': ({ log }, query) => keyVersions(log.reader, query.get('key') ?? ''),
  'GET api/standings': ({ log }, query) => readStandings(log.reader, indexesParam(query)),
  'GET api/seek': async (config, query) =>
    previewSeek(config.log.reader, await consumerToChange(config, query.get('consumer')), targetParam(query)),
  'POST api/seek': (config, query) =>
    changeConsumer(config, query.get('consumer'), (wal, consumer) => {
      const shown = { formerIndex: numberParam(query, 'formerIndex'), nextIndex: numberParam(query, 'nextIndex') }
      return seekConsumer(wal, consumer, targetParam(query), shown)
    }),
  'GET api/holds': ({ log }) => listHolds(log),
  'GET api/delete': (config, query) => previewDeletion(config, query.get('consumer') ?? ''),
  'POST api/delete': (config, query) =>
    deleteConsumer(config, query.get('consumer') ?? '', numberParam(query, 'firstIndex')),
  'GET api/trim': (config, query) => trim(config, { keepBytes: numberParam(query, 'keepBytes'), dryRun: true }),
  'POST api/trim': (config, query) => confirmTrim(config, numberParam(query, 'before')),
  'POST api/isolate': (config, query) => changeConsumer(config, query.get('consumer'), isolateFailure),
}

/** Routes an authorized request. Errors from the log become 409 responses. */
export async function dispatch(request: HttpRequest, currentSession: () => Promise<Session>): Promise<HttpResponse> {
  const { method, path, query } = request
  const route = findRoute(`${method === 'HEAD' ? 'GET' : method} ${path}`)
  if (route === undefined) return serveAsset(request)
  try {
    // Verification continues in the background.
    return jsonResponse((await route(await currentSession(), query)) ?? {}, path === 'api/verify' ? 202 : 200)
  } catch (error) {
    if (error instanceof FilterError) throw new HttpError(400, error.message)
    if (!(error instanceof WalError) && !(error instanceof TypeError)) throw error
    return jsonResponse({ code: (error as { code?: string }).code, error: error.message }, 409)
  }
}

function findRoute(name: string): Route<Session> | undefined {
  if (Object.hasOwn(sessionRoutes, name)) return sessionRoutes[name]
  if (!Object.hasOwn(routes, name)) return undefined
  return (session, query) => {
    if (!isReadable(session)) throw new HttpError(409, session.log.problem)
    return routes[name]!(session, query)
  }
}

function serveAsset({ method, path, redirect, header }: HttpRequest): HttpResponse {
  if (redirect !== undefined) return { ...textResponse(308, redirect), headers: { location: redirect } }
  const asset = ASSETS.get(path)
  if (asset === undefined) return textResponse(404, 'Not found.')
  if (method !== 'GET' && method !== 'HEAD') return textResponse(405, 'Method not allowed.')
  const headers = { 'content-type': asset.type }
  const brotli = Buffer.from(asset.base64, 'base64')
  // Browsers may not offer Brotli over plain HTTP.
  if (/\bbr\b/.test(header('accept-encoding') ?? ''))
    return { status: 200, headers: { ...headers, 'content-encoding': 'br' }, body: brotli }
  return { status: 200, headers, body: brotliDecompressSync(brotli) }
}

function targetParam(query: URLSearchParams): SeekTarget {
  const to = query.get('to')
  return to === 'start' || to === 'end' ? to : numberParam(query, 'to')
}

function scanParams(query: URLSearchParams, defaultLimit: number) {
  return {
    from: numberParam(query, 'from', 0),
    to: numberParam(query, 'to', Infinity),
    limit: numberParam(query, 'limit', defaultLimit),
    filter: query.get('filter') ?? '',
    search: query.get('search') ?? '',
    key: query.get('key') ?? '',
    deletion: numberParam(query, 'deletion', 0),
  }
}

function indexesParam(query: URLSearchParams): number[] {
  const indexes = (query.get('indexes') ?? '').split(',').map(Number)
  const isAscending = indexes.every((index, i) => Number.isSafeInteger(index) && index > (indexes[i - 1] ?? 0))
  if (isAscending && indexes.length <= MAX_PAGE_ENTRIES) return indexes
  throw new HttpError(400, `'indexes' must list 1 to ${MAX_PAGE_ENTRIES} ascending indexes, separated by commas.`)
}

function numberParam(query: URLSearchParams, name: string, fallback?: number): number {
  const text = query.get(name)
  if (text === null && fallback !== undefined) return fallback
  const value = Number(text)
  if (text === null || text.trim() === '' || !Number.isSafeInteger(Math.floor(value)) || value < 0)
    throw new HttpError(400, `'${name}' must be a non-negative number.`)
  return name === 'since' ? value : Math.floor(value)
}

function timeParam(query: URLSearchParams): number {
  const text = query.get('time') ?? ''
  const value = /^\d+(\.\d+)?$/.test(text) ? Number(text) : Date.parse(text)
  if (Number.isFinite(value)) return value
  throw new HttpError(400, "'time' must be an ISO 8601 time such as 2026-03-01T12:00Z, or Unix milliseconds.")
}
