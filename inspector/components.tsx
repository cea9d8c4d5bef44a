import type { ComponentChildren } from 'preact'
import { entriesUrl, NO_QUERY } from './route.js'

/** A list of labeled values. Rows with an undefined value are omitted. */
export function Facts({
  rows,
  layout = 'facts',
}: {
  rows: (readonly [string, ComponentChildren])[]
  layout?: 'facts' | 'tiles'
}) {
  return (
    <dl class={layout}>
      {rows.map(
        ([label, value]) =>
          value !== undefined && (
            <div key={label}>
              <dt>{label}</dt>
              <dd data-testid={label}>{value}</dd>
            </div>
          ),
      )}
    </dl>
  )
}

export function Alert({ children }: { children: ComponentChildren }) {
  return children ? (
    <p class="notice bad" role="alert">
      {children}
    </p>
  ) : null
}

export function KeyLink({ entry: { key, index } }: { entry: { key?: string | undefined; index?: number } }) {
  if (key === undefined) return null
  return (
    <a href={entriesUrl({ ...NO_QUERY, key, index: index ?? '' })} title={`Show the history of ${key}`}>
      {key}
    </a>
  )
}
