import { currentToken } from './token.js'

type Params = Record<string, string | number>

/** Calls the server and rejects with its error message and code. URLs are relative, so that any mount path works. */
export async function request<T>(method: string, path: string, params: Params = {}, signal?: AbortSignal): Promise<T> {
  const query = new URLSearchParams(Object.entries(params).map(([name, value]) => [name, String(value)]))
  // An Authorization header would replace the credentials for a proxy in front of the server.
  const headers = { 'x-walrus-inspector': currentToken() ?? '1' }
  const response = await fetch(`api/${path}?${query}`, { method, headers, ...(signal && { signal }) })
  const body = await response.json().catch(() => undefined)
  signal?.throwIfAborted()
  if (response.ok && body !== undefined) return body as T
  const { status } = response
  throw Object.assign(new Error(body?.error ?? statusText(status)), { code: body?.code, status })
}

/** Node.js or a proxy refuses a long URL before the inspector sees it. */
function statusText(status: number): string {
  return status === 414 || status === 431
    ? `The request is too long for the server (HTTP ${status}). Shorten the search, the filter or the key.`
    : `Unexpected response (HTTP ${status}).`
}

export function get<T>(path: string, params?: Params, signal?: AbortSignal): Promise<T> {
  return request<T>('GET', path, params, signal)
}

export function errorMessage(error: unknown): string {
  return error instanceof Error ? error.message : String(error)
}

/** Whether the request got no answer, or only that of a proxy, so that it can succeed later. */
export function isUnreachable(error: unknown): boolean {
  const { status } = error as { status?: number }
  return status === undefined || status >= 502
}

/** Why a change has failed. */
export interface Refusal {
  message: string
  /** Set if it only asks to stop the service or the consumer, and so ends when that has stopped. */
  isBusy: boolean
}

export function refusalOf(error: unknown): Refusal {
  const { code } = error as { code?: string }
  return { message: errorMessage(error), isBusy: code === 'WAL_LOCKED' || code === 'WAL_CONSUMER_ACTIVE' }
}

/** Sends a change. Without an answer, the page cannot know its outcome. */
export function change<T>(path: string, params: Params): Promise<T> {
  return request<T>('POST', path, params).catch(error => {
    if (!isUnreachable(error)) throw error
    throw new Error('The server did not answer, so the change may have been applied. Check before you repeat it.')
  })
}
