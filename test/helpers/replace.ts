/** Changes a program for a test. It throws unless `from` occurs exactly once, so that no change is left out unnoticed. */
export function replaceOnce(source: string, from: string, to: string): string {
  const parts = source.split(from)
  if (parts.length !== 2) throw new Error(`Expected one occurrence, but found ${parts.length - 1}: ${from}`)
  return parts.join(to)
}
