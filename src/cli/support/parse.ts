import type { EntryFilter } from '../../extensions/admin/filter.js'
import type { PayloadEncoding } from '../../extensions/admin/payload.js'
import { systemClock } from '../../util/clock.js'
import { UsageError } from './run.js'

const BYTE_UNITS: Readonly<Record<string, number>> = { '': 1, k: 2 ** 10, m: 2 ** 20, g: 2 ** 30, t: 2 ** 40 }
const TIME_UNITS: Readonly<Record<string, number>> = { ms: 1, s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000 }

export function wholeNumber(option: string, text: string | undefined): number | undefined {
  if (text === undefined) return undefined
  if (/^\d+$/.test(text) && Number.isSafeInteger(Number(text))) return Number(text)
  throw new UsageError(`${option} must be a non-negative integer, got '${text}'`)
}

/** Parses a size such as 4096, 64k, 1.5G or 512 MiB. Units are powers of 1024. */
export function byteCount(option: string, text: string | undefined): number | undefined {
  if (text === undefined) return undefined
  const [, number, unit = ''] = /^(\d+(?:\.\d+)?)\s*(?:([kmgt])(?:i?b)?|b)?$/i.exec(text.trim()) ?? []
  const value = Math.floor(Number(number) * BYTE_UNITS[unit.toLowerCase()]!)
  if (Number.isSafeInteger(value)) return value
  throw new UsageError(`${option} must be a size such as 4096, 64k or 1.5G, got '${text}'`)
}

/** Converts a positive duration such as 30s or 1h30m to milliseconds. */
export function duration(option: string, text: string | undefined): number | undefined {
  if (text === undefined) return undefined
  const ms = parseDuration(text)
  if (ms) return ms
  throw new UsageError(`${option} must be a duration such as 30s, 12h or 7d, got '${text}'`)
}

/**
 * Like duration(), for an age beyond which archived data is deleted or replaced. restic and borg read 6m and 6m15d as
 * months, so minutes must follow hours or precede seconds.
 */
export function archiveAge(option: string, text: string | undefined): number | undefined {
  const ms = duration(option, text)
  if (text === undefined || !/m(?!s)/.test(text) || /h[\d.]+m|m[\d.]+s/.test(text)) return ms
  throw new UsageError(
    `${option} '${text}' could mean months or minutes. Write days, such as 180d, or seconds, such as 360s`,
  )
}

function parseDuration(text: string): number | undefined {
  if (!/^(\d+(\.\d+)?(ms|[smhd]))+$/.test(text)) return undefined
  return [...text.matchAll(/([\d.]+)([a-z]+)/g)].reduce(
    (ms, [, count, unit]) => ms + Number(count) * TIME_UNITS[unit!]!,
    0,
  )
}

/** Converts an ISO 8601 time, Unix milliseconds, or an age such as 10m or 1h30m to Unix milliseconds. */
export function time(option: string, text: string | undefined): number | undefined {
  if (text === undefined) return undefined
  if (/^\d+(\.\d+)?$/.test(text)) return unixMilliseconds(option, text)
  const ageMs = parseDuration(text)
  if (ageMs !== undefined) return systemClock.now() - ageMs
  // Date.parse() alone would accept "last 5" and turn February 30 into March 2.
  const day = text.slice(0, 10)
  // It also reads a bare date as UTC, but a time without a zone as local.
  const isAbsolute = text === day || /:[\d.]+ ?(Z|UTC|GMT|[+-]\d\d(:?\d\d)?)$/i.test(text)
  if (isAbsolute && new Date(day).toJSON()?.startsWith(`${day}T`) && Number.isFinite(Date.parse(text)))
    return Date.parse(text)
  throw new UsageError(
    `${option} must be an age such as 10m, a time with its zone such as 2026-03-01T12:00Z, or Unix milliseconds, got '${text}'`,
  )
}

/** From 2001 to 2286, Unix milliseconds have 13 digits. Other numbers are dates such as 2026 or 20260301, or have another unit. */
function unixMilliseconds(option: string, text: string): number {
  if (/^(0|\d{13}(\.\d+)?)$/.test(text)) return Number(text)
  throw new UsageError(
    `${option} '${text}' could be a date, or have another unit. Write an age such as 10m, a time such as 2026-03-01T12:00Z, or Unix milliseconds with 13 digits`,
  )
}

export function oneOf<T extends string>(option: string, text: string | undefined, values: readonly T[]): T | undefined {
  if (text === undefined || (values as readonly string[]).includes(text)) return text as T | undefined
  throw new UsageError(`${option} must be one of ${values.join(', ')}, got '${text}'`)
}

export async function entryFilter(
  text: string | undefined,
  encoding: PayloadEncoding,
): Promise<EntryFilter | undefined> {
  if (text === undefined) return undefined
  const { compileFilter } = await import('../../extensions/admin/filter.js')
  return compileFilter(text, encoding)
}
