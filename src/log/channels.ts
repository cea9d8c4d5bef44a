import { type Channel, channel } from 'node:diagnostics_channel'
import type { ClockStepInfo, FallbackReadInfo, HeldInfo, WalEvents } from '../core/types.js'

/** What a log announces, by the name of the event. */
export interface LogEvents extends WalEvents {
  clock: [ClockStepInfo]
  held: [HeldInfo]
  fallbackRead: [FallbackReadInfo]
}
export type ChannelName = keyof LogEvents | 'sync' | 'recovery'

/**
 * Every channel there is, made when the module is loaded and held for good: runtimes keep unused ones weakly. Node.js 20.20 collects one
 * late at times, and a newer one of the same name loses its subscribers with it; Bun forgets subscribers of a channel that nobody holds.
 */
export const channels: Readonly<Record<ChannelName, Channel>> = {
  commit: channel('walrus:commit'),
  rotate: channel('walrus:rotate'),
  remove: channel('walrus:remove'),
  truncate: channel('walrus:truncate'),
  clock: channel('walrus:clock'),
  held: channel('walrus:held'),
  fallbackRead: channel('walrus:fallback-read'),
  pause: channel('walrus:pause'),
  resume: channel('walrus:resume'),
  fail: channel('walrus:fail'),
  drain: channel('walrus:drain'),
  close: channel('walrus:close'),
  sync: channel('walrus:sync'),
  recovery: channel('walrus:recovery'),
}
