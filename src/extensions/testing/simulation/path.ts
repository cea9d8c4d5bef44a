import nodePath, { type PlatformPath } from 'node:path'

/**
 * The simulated disk has one root and forward slashes on every system. On Windows, path.resolve('/log') gives
 * `C:\log`, or to `\\server\share\log` if the working directory is on a share. Both are `/log` here.
 */
export function toSimulatedPath(path: string, { sep, parse }: PlatformPath = nodePath): string {
  if (sep === '/') return path

  const { root } = parse(path)
  const belowRoot = path.slice(root.length).replaceAll(sep, '/')
  return root === '' ? belowRoot : `/${belowRoot}`
}
