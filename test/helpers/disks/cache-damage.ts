import type { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'

const FILTER_HEADER_BYTES = 96

/** Each gets the bytes of a file, and those of the next file of its kind. */
const DAMAGES = {
  remove: () => undefined,
  truncate: bytes => bytes.subarray(0, bytes.length >> 1),
  zero: bytes => Buffer.alloc(bytes.length),
  zeroFilterBits: withoutFilterBits,
  /** Leaves a valid file that describes other segments. */
  swap: (_bytes, next) => next,
} satisfies Record<string, (bytes: Buffer, next: Buffer) => Buffer | undefined>

/** Spares the header of a merged filter and the list of segments at its end, so that only the checksum can tell. */
function withoutFilterBits(bytes: Buffer): Buffer {
  const end = FILTER_HEADER_BYTES + (bytes.length - FILTER_HEADER_BYTES) / 3
  return Buffer.from(bytes.map((byte, at) => (at >= FILTER_HEADER_BYTES && at < end ? 0 : byte)))
}

export type CacheDamage = keyof typeof DAMAGES
export const CACHE_DAMAGES = Object.keys(DAMAGES) as CacheDamage[]

/** Damages every file with this extension. The log must be closed. */
export function damageCaches(fs: SimulatedFileSystem, directory: string, extension: string, damage: CacheDamage): void {
  const names = fs.listSync(directory).filter(name => name.endsWith(extension))
  const paths = names.sort().map(name => `${directory}/${name}`)
  const contents = paths.map(path => fs.contents(path))
  for (const [i, path] of paths.entries()) {
    const damaged = DAMAGES[damage](contents[i]!, contents[(i + 1) % paths.length]!)
    if (damaged === undefined) fs.remove(path)
    else fs.place(path, damaged)
  }
}
