/** Characters that NDJSON must escape, and text that looks like a commit trailer. */
const SPECIAL = '"\\\n\r\u2028é\0{"commit":{"count":1}}\n\t'

/** Prefix, filler and suffix: plain text, JSON that must be preserved byte for byte, and multi-line JSON. */
const TEMPLATES = [
  ['', 'x', ''],
  ['', 'x', ''],
  ['"', 'x', '"'],
  ['{ "a" : 1e400, "a":"', 'x', '" ,"commit":{"count":1, "crc":0} }'],
  ['{\n"name": "', 'x', '"\n}'],
  ['', SPECIAL, ''],
  [' ["', '\\u0041é', '"] '],
] as const

/** Sizes of internal buffers, with the small and the default tuning. */
const SMALL_BOUNDARIES = [512, 2048, 4096, 5120, 6144, 7168, 8192, 12_288]
const LARGE_BOUNDARIES = [64 << 10, 128 << 10, 256 << 10, 1 << 20, (1 << 20) + 8192, 4 << 20]
const OVERHEADS = [0, 32, 48, 80]

/** Extracts the unique name from a payload, such as `1.34:` for entry 34 of program 1. */
export function payloadName(data: string): string {
  return /\d+\.\d+:/.exec(data)?.[0] ?? ''
}

/** Builds a payload of `length` characters, or more if the name does not fit. */
export function buildPayload(name: string, length: number): string {
  const [prefix, filler, suffix] = TEMPLATES[Number(name.slice(name.indexOf('.') + 1, -1)) % TEMPLATES.length]!
  const fill = Math.max(0, length - prefix.length - name.length - suffix.length)
  return prefix + name + ''.padEnd(fill, filler) + suffix
}

/** Maps a random number to a length that is usually small, and otherwise close to a buffer boundary. */
export function payloadLength(n: number, largeEvery: number): number {
  const isLarge = largeEvery > 0 && n % largeEvery === 0
  if (!isLarge && n % 5 !== 0) return n % 200
  const boundaries = isLarge ? LARGE_BOUNDARIES : SMALL_BOUNDARIES
  const length = boundaries[(n >> 2) % boundaries.length]! - OVERHEADS[n % 4]! + ((n >> 6) % 3) - 1
  return !isLarge && n % 11 === 0 ? 2 * length : length
}
