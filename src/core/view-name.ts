const PREFIX = 'walrus.view.'

/** The consumer name of the hold of a scanLog() view. As with a shipper, the name tells every tool what it is. */
export function viewHoldName(view: string): string {
  return PREFIX + view
}

/** The inverse of viewHoldName(). Returns undefined for any other name. */
export function viewOfHold(name: string): string | undefined {
  return name.startsWith(PREFIX) ? name.slice(PREFIX.length) : undefined
}

export function viewAdvice(view: string): string {
  return `The view '${view}' of scanLog() cannot start without the entries that it has not saved. Subscribe to it, so that it saves. Only if it is retired, move snapshots/${view} out of the log, and delete the consumer '${viewHoldName(view)}'.`
}
