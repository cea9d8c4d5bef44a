/** A framework-independent request. */
export interface HttpRequest {
  method: string
  /** Relative to the mount path, with no leading slash. The page itself is `''`. */
  path: string
  query: URLSearchParams
  /** Redirect target if the mount path lacks its trailing slash, which the page's relative URLs need. */
  redirect: string | undefined
  /** Looks up a header by lowercase name. */
  header(name: string): string | undefined
  /** Undefined if the framework does not expose the client address. */
  remoteAddress: string | undefined
}

export interface HttpResponse {
  status: number
  headers: Record<string, string>
  body: string | Uint8Array
}

export function jsonResponse(value: unknown, status = 200): HttpResponse {
  return { status, headers: { 'content-type': 'application/json; charset=utf-8' }, body: JSON.stringify(value) }
}

export function textResponse(status: number, body: string): HttpResponse {
  return { status, headers: { 'content-type': 'text/plain; charset=utf-8' }, body: `${body}\n` }
}

/** An error that is sent to the client with an HTTP status. */
export class HttpError extends Error {
  readonly status: number

  constructor(status: number, message: string) {
    super(message)
    this.status = status
  }
}
