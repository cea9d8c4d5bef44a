import type { Timestamp } from './types.js'

/** A time in milliseconds since 1970; what is no time at all comes back as it is, for whoever asks to refuse. */
export function millisecondsOf(time: Timestamp): number {
  if (typeof time !== 'object' || time === null) return time
  // Not instanceof: what fs.stat gives is no instance of the Date that jest has, and polyfills of Temporal have Instants of their own.
  if ('getTime' in time) return time.getTime()
  return typeof time.epochMilliseconds === 'number' ? time.epochMilliseconds : (time as unknown as number)
}
