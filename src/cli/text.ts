const UNITS = ['B', 'KiB', 'MiB', 'GiB', 'TiB']

const CONTROLS = /[\p{Cc}\p{Bidi_Control}\u2028\u2029]/gu
const ESCAPES: Readonly<Record<string, string>> = { '\n': '\\n', '\r': '\\r', '\t': '\\t' }

/** Escapes characters that could move the cursor, send terminal commands or reorder text. */
export function escapeControls(text: string): string {
  return text.replace(CONTROLS, character => ESCAPES[character] ?? unicodeEscape(character))
}

/** Escapes the same characters in JSON text, without changing its value. JSON.stringify() leaves most of them as they are. */
export function escapeJson(text: string): string {
  // These can only be whitespace between tokens.
  return text.replace(CONTROLS, character => ('\n\t'.includes(character) ? character : unicodeEscape(character)))
}

function unicodeEscape(character: string): string {
  return `\\u${character.charCodeAt(0).toString(16).padStart(4, '0')}`
}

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
