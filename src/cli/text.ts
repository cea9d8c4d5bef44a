import { escapeControls } from '../util/printable.js'

const UNITS = ['B', 'KiB', 'MiB', 'GiB', 'TiB']

export function linesText(lines: readonly string[]): string {
  return lines.map(line => `${escapeControls(line)}\n`).join('')
}

/** Formats 1536 as `1.5 KiB`. */
export function bytesText(bytes: number): string {
  let value = bytes
  let unit = 0
  while (value >= 1024 && unit < UNITS.length - 1) {
    value /= 1024
    unit++
  }
  return `${unit === 0 ? value : value.toFixed(1)} ${UNITS[unit]}`
}

export function timeText(timestamp: number | undefined): string {
  if (timestamp === undefined || !Number.isFinite(timestamp)) return 'unknown'
  return Math.abs(timestamp) <= 8.64e15 ? new Date(timestamp).toISOString() : String(timestamp)
}

export function countText(count: number): string {
  return String(count).replace(/\B(?=(\d{3})+$)/g, ',')
}

/** `1 entry`, `2 entries`. */
export function plural(count: number, one: string, many = `${one}s`): string {
  return `${countText(count)} ${count === 1 ? one : many}`
}
