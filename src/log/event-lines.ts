import type { Logger, SegmentInfo, WalEvents } from '../core/types.js'

type Level = keyof Logger
type Payload<K extends keyof WalEvents> = WalEvents[K][0]

interface EventLine<K extends keyof WalEvents> {
  readonly level: Level
  readonly message: string
  readonly fields: (payload: Payload<K>) => object
}

/** The log line for each event. See docs/operations/logging.md. */
const LINES: { readonly [K in keyof WalEvents]?: EventLine<K> } = {
  commit: { level: 'debug', message: 'committed', fields: commit => commit },
  rotate: {
    level: 'info',
    message: 'segment rotated',
    fields: ({ sealed, opened }) => ({ ...shown(sealed), next: opened.id }),
  },
  remove: {
    level: 'info',
    message: 'segment removed',
    fields: ({ segment, reason }) => ({ ...shown(segment), reason }),
  },
  truncate: { level: 'info', message: 'log truncated', fields: range => range },
  resume: {
    level: 'warn',
    message: 'disk space available, writes resumed',
    fields: () => ({}),
  },
  fail: { level: 'error', message: 'log failed, appends are rejected', fields: ({ error }) => ({ error }) },
  close: { level: 'info', message: 'log closed', fields: () => ({}) },
}

function shown({ id, path, firstIndex, lastIndex, bytes }: SegmentInfo): object {
  return { segment: id, path, firstIndex, lastIndex, bytes }
}

export function logEvent(logger: Logger, directory: string, name: string, payload: unknown): void {
  const line = LINES[name as keyof WalEvents] as EventLine<'commit'> | undefined
  if (line !== undefined) logger[line.level]({ directory, ...line.fields(payload as Payload<'commit'>) }, line.message)
}
