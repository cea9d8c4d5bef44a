/*
 * The access token is kept in sessionStorage, which belongs to one tab and one origin. A cookie would also be sent to the
 * servers on all other ports of the host, and localStorage would keep it for whichever server gets this port next.
 */

/** One origin can serve several inspectors. */
const NAME = `walrus-token ${location.pathname}`
/** With `token: false`, no tab answers. */
const ANSWER_MS = 250

/** A link that opens in a new tab has no token. That tab posts null, and the others answer with theirs. */
const tabs = new BroadcastChannel(NAME)
let token: string | null = null

function remember(value: string): void {
  token = value
  try {
    sessionStorage.setItem(NAME, value)
  } catch {
    // Storage is disabled, so the token lasts until the page is reloaded.
  }
}

function recall(): string | null {
  try {
    return sessionStorage.getItem(NAME)
  } catch {
    return null
  }
}

/** Takes `#token=` or `?token=` out of the address bar, so that it is in no bookmark and no shared link. */
function takeFromUrl(): void {
  const url = new URL(location.href)
  const inFragment = url.hash.startsWith('#token=')
  const found = new URLSearchParams(inFragment ? url.hash.slice(1) : url.search).get('token')
  if (found === null) return

  url.searchParams.delete('token')
  if (inFragment) url.hash = ''
  history.replaceState(null, '', url)
  remember(found)
  // The other tabs may have the token of a server that has since restarted.
  tabs.postMessage(found)
}

/** Resolves once `currentToken()` has the token, or if there is none to be had. */
export function findToken(): Promise<void> {
  token = recall()
  takeFromUrl()
  addEventListener('hashchange', takeFromUrl)

  return new Promise(resolve => {
    tabs.onmessage = ({ data }: MessageEvent<string | null>) => {
      if (data !== null) resolve(remember(data))
      else if (token !== null) tabs.postMessage(token)
    }
    if (token !== null) return resolve()
    tabs.postMessage(null)
    setTimeout(resolve, ANSWER_MS)
  })
}

export function currentToken(): string | null {
  return token
}
