// The URL fragment holds the view and its state, such as `#entries?key=order-7&index=17`.
import { useLayoutEffect, useState } from 'preact/hooks'

/** An empty string or array removes the parameter. */
type Changes = Record<string, string | number | string[]>

/** The state in which the user has left each view. */
const lastParams = new Map<string, URLSearchParams>()

function currentRoute(): { view: string; params: URLSearchParams } {
  const [view = '', ...query] = location.hash.slice(1).split('?')
  return { view, params: new URLSearchParams(query.join('?')) }
}

export function useRoute() {
  const [route, setRoute] = useState(currentRoute)
  useLayoutEffect(() => {
    const update = () => setRoute(currentRoute())
    addEventListener('hashchange', update)
    return () => removeEventListener('hashchange', update)
  }, [])
  lastParams.set(route.view, route.params)
  return route
}

/** Links to a view. A link to the current view keeps the parameters that `changes` does not mention. */
export function viewUrl(view: string, changes: Changes): string {
  const current = currentRoute()
  const params = current.view === view ? current.params : new URLSearchParams()
  for (const [name, values] of Object.entries(changes)) {
    params.delete(name)
    for (const value of [values].flat()) if (value !== '') params.append(name, String(value))
  }
  return params.size === 0 ? `#${view}` : `#${view}?${params}`
}

/** Links to a view as the user has left it, so that a search outlasts a look at another view. */
export function returnUrl(view: string): string {
  const params = lastParams.get(view)
  return params?.size ? `#${view}?${params}` : `#${view}`
}

export const entriesUrl = (changes: Changes) => viewUrl('entries', changes)

export const NO_QUERY = { filter: '', search: '', key: '' }
