import { type Channel, channel } from 'node:diagnostics_channel'
import type { WalEvents } from '../common/types/events.js'

export type ChannelName = keyof WalEvents | 'sync' | 'recovery'

/**
 * Strong references to all diagnostics channels, because runtimes hold channels weakly. When Node.js 20.20 collects one
 * late, a newer channel of the same name loses its subscribers. Bun drops the subscribers of an unreferenced channel.
 */
export const channels: Readonly<Record<ChannelName, Channel>> = {
  commit: channel('walrus:commit'),
  rotate: channel('walrus:rotate'),
  remove: channel('walrus:remove'),
  truncate: channel('walrus:truncate'),
  clock: channel('walrus:clock'),
  held: channel('walrus:held'),
  drop: channel('walrus:drop'),
  fallbackRead: channel('walrus:fallback-read'),
  pause: channel('walrus:pause'),
  resume: channel('walrus:resume'),
  fail: channel('walrus:fail'),
  drain: channel('walrus:drain'),
  close: channel('walrus:close'),
  sync: channel('walrus:sync'),
  recovery: channel('walrus:recovery'),
}
