// The page and the search share these, so that a search finds what a row shows.

import { escapeControls } from '../../util/printable.js'

const JSON_ESCAPE = /\\(?:u[\da-fA-F]{4}|["\\/bfnrt])/g

/** One line, in which control characters are visible. */
export function rowText(text: string): string {
  return escapeControls(text.replace(/[ \t\r\n]+/g, ' '))
}

/** Quotes show the spaces at the ends of a key. */
export function keyText(key: string): string {
  const text = escapeControls(key)
  return text === text.trim() ? text : `"${text}"`
}

/** Shows the letters that a writer of JSON has escaped. The result is JSON with the same value. */
export function readableJson(text: string): string {
  // The second alternative passes over an escaped backslash.
  return text.replace(/((?:\\u[\da-fA-F]{4})+)|\\./g, (match, run) =>
    run === undefined ? match : JSON.stringify(JSON.parse(`"${run}"`)).slice(1, -1),
  )
}

/** A column shows a JSON string without its escapes. */
export function withoutJsonEscapes(text: string): string {
  return text.replace(JSON_ESCAPE, sequence => JSON.parse(`"${sequence}"`))
}
