import { builtin } from './builtins.js'

/** Converts a `file:` URL. As in node:fs, a string is always a path. */
export function pathOf(location: string | URL): string {
  return typeof location === 'string' ? location : builtin('url').fileURLToPath(location)
}
