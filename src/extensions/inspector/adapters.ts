import type { IncomingMessage, ServerResponse } from 'node:http'
import type { HttpRequest, HttpResponse } from './http.js'

/** The subset of a Fetch API `Request` that the inspector uses. */
export interface WebRequest {
  readonly method: string
  readonly url: string
  readonly headers: { get(name: string): string | null }
}

/** The subset of Fastify's request and reply that the inspector uses. */
export interface FastifyLike {
  request: { readonly raw: IncomingMessage; readonly routeOptions?: { readonly url?: string | undefined } }
  reply: { readonly raw: ServerResponse; hijack(): unknown }
}

/** The subset of Hono's `Context` that the inspector uses. */
export interface HonoLike {
  readonly req: { readonly raw: WebRequest; readonly routePath?: string }
  readonly env?: unknown
}

/** The request handler returned by `inspectorFor`. */
export interface Inspector {
  /** node:http: `createServer(inspector)`; express: `app.use('/wal', inspector)`. */
  (request: IncomingMessage, response: ServerResponse, next?: (error?: unknown) => void): void
  /** fastify: `app.all('/wal/*', inspector)`. */
  (request: FastifyLike['request'], reply: FastifyLike['reply']): void
  /** hono: `app.all('/wal/*', inspector)`. */
  (context: HonoLike): Promise<Response>
  /** Handles a Fetch API request. The client address is unavailable here, so only `hosts` and the token are checked. */
  readonly fetch: (request: WebRequest) => Promise<Response>
  /** The access token, or undefined if authentication is disabled. */
  readonly token: string | undefined
  /** Stops sampling and responds to later requests with 410. The log stays open. */
  close(): void
}

export type Handler = (request: HttpRequest) => Promise<HttpResponse>

type HandlerArguments = [
  IncomingMessage | FastifyLike['request'] | HonoLike,
  (ServerResponse | FastifyLike['reply'])?,
  unknown?,
]

/** Creates one handler for all supported frameworks, which it distinguishes by their arguments. */
export function createHandler(handle: Handler, path: string | undefined): (...args: HandlerArguments) => unknown {
  return (...[first, second]) => {
    if ('req' in first)
      return handleWeb(first.req.raw, handle, { base: path ?? mountPath(first.req.routePath), env: first.env })
    if (second !== undefined && 'hijack' in second) {
      second.hijack()
      const { raw, routeOptions } = first as FastifyLike['request']
      return void handleNode(raw, second.raw, handle, path ?? mountPath(routeOptions?.url))
    }
    const request = first as IncomingMessage & { baseUrl?: string }
    return void handleNode(request, second as ServerResponse, handle, path ?? mountPath(request.baseUrl))
  }
}

/** Converts a route such as `/wal/*` or `/wal` to `/wal/`. */
function mountPath(route: string | undefined): string {
  return withSlash((route ?? '').replace(/\*.*$/, ''))
}

function withSlash(path: string): string {
  return path.endsWith('/') ? path : `${path}/`
}

/** Never rejects, because nothing awaits it and an unhandled rejection would end the host process. */
async function handleNode(
  request: IncomingMessage & { originalUrl?: string },
  response: ServerResponse,
  handle: Handler,
  base: string,
): Promise<void> {
  try {
    const header = (name: string) => request.headers[name]?.toString()
    const common = { method: request.method ?? 'GET', header, remoteAddress: request.socket.remoteAddress }
    const { status, headers, body } = await handle({
      ...common,
      ...parseUrl(request.originalUrl ?? request.url ?? '/', base),
    })
    // The host may have answered in the meantime, for example with a timeout.
    if (response.headersSent) return
    response.writeHead(status, { ...headers, 'content-length': Buffer.byteLength(body) })
    response.end(request.method === 'HEAD' ? undefined : body)
  } catch {
    response.destroy()
  }
}

/** Never rejects. On Node.js, Hono exposes the client socket through `env`. */
export async function handleWeb(
  request: WebRequest,
  handle: Handler,
  { base, env }: { base: string; env?: unknown },
): Promise<Response> {
  try {
    // Some servers build this URL from the client's Host header.
    const url = new URL(request.url)
    const { incoming } = (env ?? {}) as { incoming?: IncomingMessage }
    const header = (name: string) => request.headers.get(name) ?? (name === 'host' ? url.host : undefined)
    const common = { method: request.method, header, remoteAddress: incoming?.socket?.remoteAddress }
    const { status, headers, body } = await handle({ ...common, ...parseUrl(url.pathname + url.search, base) })
    return new Response(request.method === 'HEAD' ? null : (body as ConstructorParameters<typeof Response>[0]), {
      status,
      headers,
    })
  } catch {
    return new Response(null, { status: 400 })
  }
}

/** Makes a URL relative to the mount path. Other paths keep their leading slash and so match no route. */
function parseUrl(url: string, base: string): Pick<HttpRequest, 'path' | 'query' | 'redirect'> {
  // Resolved against a base, `//name/path` would be read as a host and a path.
  const absolute = url.startsWith('/') ? `http://localhost${url}` : url
  if (!URL.canParse(absolute)) return { path: '/', query: new URLSearchParams(), redirect: undefined }
  const { pathname, search, searchParams: query } = new URL(absolute)
  const mount = withSlash(base)
  if (pathname.startsWith(mount)) return { path: pathname.slice(mount.length), query, redirect: undefined }
  const isMount = `${pathname}/` === mount
  const redirect = isMount ? `./${pathname.slice(pathname.lastIndexOf('/') + 1)}/${search}` : undefined
  return { path: isMount ? '' : pathname, query, redirect }
}
