import { builtin } from '../../util/builtins.js'

const STEP_BYTES = 8 << 20

/**
 * Writes each byte of a database that SQLite has open to where it already is, so neither a crash nor a reader can see a
 * change. Requires `PlatformRules.hasDescriptorPaths`.
 */
export function rewriteInPlace(path: string): void {
  const fs = builtin('fs')
  const fd = descriptorOf(path)
  const buffer = Buffer.allocUnsafe(STEP_BYTES)
  for (let offset = 0; ; ) {
    const length = fs.readSync(fd, buffer, 0, buffer.length, offset)
    if (length === 0) return
    offset += fs.writeSync(fd, buffer, 0, length, offset)
    // At each step, so that an attempt on a disk that still fails ends early.
    fs.fsyncSync(fd)
  }
}

/**
 * Finds SQLite's descriptor of a file, which it does not close while it has a lock. One of our own could never be closed,
 * because that would release SQLite's locks: https://sqlite.org/howtocorrupt.html, section 2.2.
 */
function descriptorOf(path: string): number {
  const fs = builtin('fs')
  const file = fs.statSync(path, { bigint: true })
  for (const name of fs.readdirSync('/proc/self/fd')) {
    try {
      const { dev, ino } = fs.fstatSync(Number(name), { bigint: true })
      if (dev !== file.dev || ino !== file.ino) continue
      // The application may have a descriptor too. With O_APPEND, Linux ignores the offset of a write.
      const flags = Number.parseInt(/flags:\s*(\d+)/.exec(fs.readFileSync(`/proc/self/fdinfo/${name}`, 'utf8'))![1]!, 8)
      if (flags & fs.constants.O_RDWR && !(flags & fs.constants.O_APPEND)) return Number(name)
    } catch {
      // It was closed after the listing.
    }
  }
  throw new Error(`an earlier sync has failed, and ${path} cannot be written again, because it is not open for writing`)
}
