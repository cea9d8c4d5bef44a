const UNITS: [seconds: number, name: string][] = [
  [86_400 * 365, 'year'],
  [86_400, 'day'],
  [3600, 'hour'],
  [60, 'minute'],
]

/** Formats 7300 as `2 hours`, for the command and the inspector's page. */
export function formatDuration(seconds: number): string {
  const [size, name] = UNITS.find(([unit]) => seconds >= unit) ?? [1, 'second']
  const count = Math.round(seconds / size)
  return `${count.toLocaleString('en')} ${name}${count === 1 ? '' : 's'}`
}
