import type { Logger, SegmentInfo, WalEvents } from '../core/types.js'

type Level = keyof Logger
type Payload<K extends keyof WalEvents> = WalEvents[K][0]

interface EventLine<K extends keyof WalEvents> {
  readonly level: Level
  readonly message: string
  readonly fields: (payload: Payload<K>) => object
}

/** What of an event the logger is told; docs/operations/logging.md has them as a table. The other lines come from where they happen. */
const LINES: { readonly [K in keyof WalEvents]?: EventLine<K> } = {
  commit: { level: 'debug', message: 'committed', fields: commit => commit },
  rotate: {
    level: 'info',
    message: 'a segment was sealed and the next begun',
    fields: ({ sealed, opened }) => ({ ...shown(sealed), next: opened.id }),
  },
  remove: {
    level: 'info',
    message: 'a segment was removed',
    fields: ({ segment, reason }) => ({ ...shown(segment), reason }),
  },
  truncate: { level: 'info', message: 'the log was truncated', fields: range => range },
  resume: {
    level: 'warn',
    message: 'the log has healed: what it held for want of space is written',
    fields: () => ({}),
  },
  fail: { level: 'error', message: 'the log has failed: nothing more is accepted', fields: ({ error }) => ({ error }) },
  close: { level: 'info', message: 'the log is closed', fields: () => ({}) },
}

function shown({ id, path, firstIndex, lastIndex, bytes }: SegmentInfo): object {
  return { segment: id, path, firstIndex, lastIndex, bytes }
}

/** Tells the logger of an event, if it is one that has a line. */
export function logEvent(logger: Logger, directory: string, name: string, payload: unknown): void {
  const line = LINES[name as keyof WalEvents] as EventLine<'commit'> | undefined
  if (line !== undefined) logger[line.level]({ directory, ...line.fields(payload as Payload<'commit'>) }, line.message)
}
