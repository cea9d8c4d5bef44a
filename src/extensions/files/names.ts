/* A file's name is its path within the followed folder, with `/` as the separator. */
import { hash } from './hash.js'

/** A number or a date, `.gz`, or both, as in `app.log.1` and `app.log-20260101.gz`. */
const ROTATION_SUFFIX = /([._-]\d[\dT:._-]{0,40})?(\.gz)?$/
/** A producer id has no room for more. */
const HASHED_FOLDERS = 6

/** What a position keeps of a name, which may be longer than a producer id. */
export interface Place {
  /** One hash for each folder that leads to the file. */
  readonly folders: string
  /** A hash of the name without its rotation suffix. */
  readonly stem: string
  readonly isRotated: boolean
}

export function withoutRotationSuffix(name: string): string {
  return name.replace(ROTATION_SUFFIX, '')
}

/**
 * The name itself, and those that it may have been rotated from, longest first. A name can end in a number of its own, so
 * `node-1.2.gz` may come from `node-1.2`, `node-1` or `node`.
 */
export function originalNames(name: string): string[] {
  const stem = withoutRotationSuffix(name)
  const parts = name.slice(stem.length).matchAll(/[._-]\d|\.gz$/g)
  return [name, ...Array.from(parts, ({ index }) => name.slice(0, stem.length + index)).reverse()]
}

/** The names that a rotator may have copied this one from, if it puts its date before the extension, as in `app__2026-01-01.log`. */
export function namesWithoutDate(name: string): string[] {
  const [, base, extension] = /^(.*\d)(\.[a-z]+)(\.gz)?$/.exec(name) ?? []
  if (base === undefined) return []
  return originalNames(base)
    .filter(each => /^.\d{4}-?\d\d-?\d\d/.test(base.slice(each.length)))
    .map(each => each.replace(/_$/, '') + extension)
}

/** Whether one is the other with `.gz`. */
export function isGzipPair(a: string, b: string): boolean {
  return a === `${b}.gz` || b === `${a}.gz`
}

/** Where a file was before logrotate moved it to its `olddir`. */
export function inParentFolder(name: string): string {
  const parts = name.split('/')
  return [...parts.slice(0, -2), parts.at(-1)].join('/')
}

export function placeOf(name: string): Place {
  const stem = withoutRotationSuffix(name)
  return { folders: hashFolders(name.split('/').slice(0, -1)), stem: hash(stem, 8), isRotated: stem !== name }
}

/** Returns a test for the places at or below `name`. The followed folder itself has the empty name. */
export function isWithin(name: string): (place: Place) => boolean {
  const folders = name === '' ? '' : hashFolders(name.split('/'))
  const { stem } = placeOf(name)
  return place => place.folders.startsWith(folders) || place.stem === stem
}

function hashFolders(folders: readonly string[]): string {
  return folders
    .slice(0, HASHED_FOLDERS)
    .map(folder => hash(folder, 4))
    .join('')
}
