const UNITS = ['B', 'KiB', 'MiB', 'GiB', 'TiB']

/** Formats 1536 as `1.5 KiB`, for the command and the inspector's page. */
export function bytesText(bytes: number): string {
  let value = bytes
  let unit = 0
  while (value >= 1024 && unit < UNITS.length - 1) {
    value /= 1024
    unit++
  }
  return `${unit === 0 ? Math.round(value) : value.toFixed(1)} ${UNITS[unit]}`
}
