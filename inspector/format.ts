import { bytesText } from '../src/util/byte-size.js'
import { preferences } from './preferences.js'

export function formatBytes(bytes: number | undefined): string {
  return bytes === undefined ? 'unknown' : bytesText(bytes)
}

export function formatCount(count: number | undefined): string {
  return count === undefined ? 'unknown' : Math.round(count).toLocaleString('en')
}

export function plural(count: number, one: string, many = `${one}s`): string {
  return `${formatCount(count)} ${count === 1 ? one : many}`
}

/** Formats Unix milliseconds in the selected time zone, such as `2026-03-01 13:00:00.000+01:00`. */
export function formatTime(time: number | undefined): string {
  if (time === undefined) return 'unknown'
  const offsetMs = preferences.zone === 'UTC' ? 0 : new Date(time).getTimezoneOffset() * -60_000
  const shifted = new Date(time + offsetMs)
  if (Number.isNaN(shifted.getTime())) return `${time} ms`
  const offset = `${offsetMs < 0 ? '-' : '+'}${new Date(Math.abs(offsetMs)).toISOString().slice(11, 16)}`
  return shifted
    .toISOString()
    .replace('T', ' ')
    .replace('Z', offsetMs === 0 ? 'Z' : offset)
}

/** Parses an ISO 8601 date or time, in the selected time zone unless it has an offset. Returns NaN if invalid. */
export function parseTime(text: string): number {
  const [, date, time = '00:00', offset] = /^(\d{4}-\d\d-\d\d)(?:[T ]([\d:.]+)(Z|[+-][\d:]+)?)?$/.exec(text) ?? []
  // Date.parse() would turn February 30 into a day in March.
  if (date === undefined || !new Date(date).toJSON()?.startsWith(date)) return Number.NaN
  return Date.parse(`${date}T${time}${offset ?? (preferences.zone === 'UTC' ? 'Z' : '')}`)
}

/** Accepts an index as the page prints it, or without separators. */
export function parseIndex(text: string): number | undefined {
  return /^(\d+|\d{1,3}(,\d{3})+)$/.test(text) ? Number(text.replaceAll(',', '')) : undefined
}

export function spacedHex(digits: string): string {
  return digits.replace(/..(?!$)/g, '$& ')
}
