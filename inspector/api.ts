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
  if (!response.ok || body === undefined)
    throw Object.assign(new Error(body?.error ?? `Unexpected response (HTTP ${response.status}).`), {
      code: body?.code,
      status: response.status,
    })
  return body as T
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
