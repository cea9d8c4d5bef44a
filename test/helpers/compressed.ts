import { compress } from '../../src/segments/writing/compress.js'

/** The compressed form of a file, given in one or more pieces. */
export async function compressed(...pieces: Buffer[]): Promise<Buffer> {
  const members: Buffer[] = []
  for await (const bytes of compress(pieces)) members.push(bytes)
  return Buffer.concat(members)
}

export const isGzip = (bytes: Uint8Array) => bytes[0] === 0x1f && bytes[1] === 0x8b

/** For any file of a log. Its reserve files hold random bytes, so one in 65,536 of them starts like a gzip file. */
export const isGzipFile = (path: string, bytes: Uint8Array) => !/reserve-\d$/.test(path) && isGzip(bytes)
