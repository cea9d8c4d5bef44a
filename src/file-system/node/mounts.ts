/** One line of /proc/self/mountinfo. */
export interface Mount {
  point: string
  /** File system type, such as `ext4`. */
  kind: string
  /** Options of this mount, such as `ro`. */
  options: string[]
  /** Options of the file system itself, such as `data=journal`. */
  superOptions: string[]
}

/** Finds the mount that contains `path` in mountinfo `text`. The longest mount point wins, then the latest mount. */
export function mountAt(text: string, path: string): Mount | undefined {
  let found: Mount | undefined
  for (const line of text.split('\n')) {
    const [fields = '', rest = ''] = line.split(' - ')
    const [, , , , escapedPoint = '', options = ''] = fields.split(' ')
    const point = unescapeOctal(escapedPoint)
    const contains = point === '/' || path === point || path.startsWith(`${point}/`)
    if (point === '' || !contains || point.length < (found?.point.length ?? 0)) continue
    const [kind = '', , superOptions = ''] = rest.split(' ')
    found = { point, kind, options: options.split(','), superOptions: superOptions.split(',') }
  }
  return found
}

/** mountinfo escapes whitespace and backslashes in octal, such as \040 for a space. */
function unescapeOctal(text: string): string {
  return text.replace(/\\([0-7]{3})/g, (_, digits) => String.fromCharCode(Number.parseInt(digits, 8)))
}
