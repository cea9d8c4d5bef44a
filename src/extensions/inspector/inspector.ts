import { randomBytes } from 'node:crypto'
import { internalsOf, localLogRule } from '../../common/internals.js'
import type { WalBase } from '../../common/types/log.js'
import { checkArgument } from '../../common/validate.js'
import { createHandler, handleWeb, type Inspector } from './adapters.js'
import { Guard } from './guard.js'
import { HttpError, type HttpRequest, type HttpResponse, jsonResponse } from './http.js'
import { checkInspectorOptions, type InspectorOptions } from './options.js'
import { dispatch } from './routes.js'
import { endSession, type Session, startSession } from './session.js'
import { type InspectedLog, inspectedLog } from './source.js'
import { failedFollower, type UnreadableLog } from './unreadable.js'

const TOKEN_BYTES = 24

/** Security headers for every response: no external resources and no framing. */
const HEADERS = {
  'content-security-policy':
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
  'cache-control': 'no-store',
  'cross-origin-opener-policy': 'same-origin',
  'cross-origin-resource-policy': 'same-origin',
  'referrer-policy': 'no-referrer',
  'x-content-type-options': 'nosniff',
  'x-frame-options': 'DENY',
}

/**
 * Creates a request handler that serves a web UI for the log's entries, segments, consumers, latency and disk usage.
 * Works with node:http, Express, Fastify and Hono. By default it is read-only, requires a token and accepts only
 * loopback connections. It does not keep the process alive.
 *
 * @throws WAL_INVALID_OPTION, or TypeError for an argument of the wrong type.
 * @experimental
 */
export function inspectorFor(wal: WalBase<unknown>, options: InspectorOptions = {}): Inspector {
  checkArgument('inspectorFor()', 'wal', wal, localLogRule)
  const log = inspectedLog(wal)
  let failed: UnreadableLog | undefined
  return createInspector(async () => {
    const { failure } = internalsOf(wal)!.log
    // A follower that has failed still shows the log as it was, which may have been replaced since.
    if (failure !== undefined && !log.isWriter) failed ??= failedFollower(log, failure.message)
    return failed ?? log
  }, options)
}

/** Like `inspectorFor`, with a data source that can change between two requests. */
export function createInspector(
  currentLog: () => Promise<InspectedLog | UnreadableLog>,
  options: InspectorOptions,
): Inspector {
  checkInspectorOptions(options)
  const token = options.token === false ? undefined : (options.token ?? randomBytes(TOKEN_BYTES).toString('base64url'))
  const guard = new Guard(token, options)
  let session: Session | undefined
  let isClosed = false
  const assertOpen = () => {
    if (isClosed) throw new HttpError(410, 'The inspector was closed.')
  }
  const currentSession = async (): Promise<Session> => {
    const log = await currentLog()
    assertOpen()
    if (session?.log === log) return session
    if (session !== undefined) endSession(session)
    session = startSession(log, options)
    return session
  }
  const handle = async (request: HttpRequest): Promise<HttpResponse> => {
    try {
      guard.authorize(request)
      assertOpen()
      return withSecurityHeaders(await dispatch(request, currentSession))
    } catch (error) {
      return withSecurityHeaders(errorResponse(error))
    }
  }
  const close = () => {
    isClosed = true
    if (session !== undefined) endSession(session)
  }
  const fetch: Inspector['fetch'] = request => handleWeb(request, handle, { base: options.path ?? '/' })
  return Object.assign(createHandler(handle, options.path), { token, fetch, close }) as Inspector
}

function withSecurityHeaders(response: HttpResponse): HttpResponse {
  return { ...response, headers: { ...HEADERS, ...response.headers } }
}

/** Converts every error to a response, so that the inspector cannot crash the host application. */
function errorResponse(error: unknown): HttpResponse {
  const status = error instanceof HttpError ? error.status : 500
  return jsonResponse({ error: error instanceof Error ? error.message : String(error) }, status)
}
