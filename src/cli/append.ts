import { Transform, type TransformCallback } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { inspectWal } from '../admin/inspect.js'
import { openWal } from '../api/open.js'
import type { WalOptions } from '../core/types.js'
import { lines } from '../streams/lines.js'
import { ENCODING_NAMES, encodingNamed, logger } from './open.js'
import { byteCount, oneOf, wholeNumber } from './parse.js'
import { note } from './print.js'
import { type Context, UsageError } from './run.js'
import { countText, plural } from './text.js'

interface AppendOptions {
  lengthPrefixed?: boolean
  encoding?: string
  logFormat?: string
  lockTimeout?: string
  segmentMaxBytes?: string
}

/** `walrus append`: what comes in on standard input goes into the log, and counts once it is on stable storage. */
export async function run([directory]: [string], options: AppendOptions, { signal }: Context): Promise<void> {
  const stored = await storedEncoding(directory)
  const chosen = oneOf('--encoding', options.encoding, ENCODING_NAMES)
  const name = chosen ?? stored ?? 'text'
  const format = oneOf('--log-format', options.logFormat, ['binary', 'ndjson'])
  const lockTimeoutMs = wholeNumber('--lock-timeout', options.lockTimeout)
  const segmentMaxBytes = byteCount('--segment-max-bytes', options.segmentMaxBytes)
  const opening: WalOptions = {
    logger,
    ...(segmentMaxBytes === undefined ? {} : { segmentMaxBytes }),
    ...(format === undefined ? {} : { format }),
    ...(lockTimeoutMs === undefined ? {} : { lockTimeoutMs }),
  }
  const wal = await openWal(directory, { ...opening, encoding: { ...encodingNamed(name), name } })
  const before = wal.lastIndex
  try {
    const parts = options.lengthPrefixed ? lengthPrefixed() : lines()
    const into = name === 'json' ? [jsonEntries(), wal.writable({ input: 'entry' })] : [wal.writable()]
    await pipeline([process.stdin, parts, ...into] as never, { signal })
    const count = wal.lastIndex - before
    note(
      count === 0
        ? 'nothing came in, nothing was appended'
        : `${plural(count, 'entry', 'entries')} stored, ${countText(before + 1)} to ${countText(wal.lastIndex)}`,
    )
  } finally {
    await wal.close()
  }
}

async function storedEncoding(directory: string): Promise<string | undefined> {
  try {
    return (await inspectWal(directory)).encoding
  } catch (error) {
    if ((error as { code?: string }).code === 'WAL_NOT_FOUND') return undefined
    throw error
  }
}

/** Takes apart what is a 32-bit big-endian length and so many bytes, over and over. */
function lengthPrefixed(): Transform {
  let rest: Buffer = Buffer.alloc(0)
  return new Transform({
    readableObjectMode: true,
    transform(chunk: Buffer, _encoding: string, callback: TransformCallback) {
      rest = rest.length === 0 ? chunk : Buffer.concat([rest, chunk])
      let at = 0
      while (rest.length - at >= 4 && rest.length - at - 4 >= rest.readUInt32BE(at)) {
        const end = at + 4 + rest.readUInt32BE(at)
        this.push(rest.subarray(at + 4, end))
        at = end
      }
      rest = rest.subarray(at)
      callback()
    },
    flush(callback: TransformCallback) {
      callback(rest.length === 0 ? null : new UsageError('standard input ended within an entry'))
    },
  })
}

/** As entries and not as their data: for a stream `null` would be none. */
function jsonEntries(): Transform {
  let line = 0
  return new Transform({
    objectMode: true,
    transform(text: string | Buffer, _encoding: string, callback: TransformCallback) {
      line++
      try {
        callback(null, { data: JSON.parse(String(text)) })
      } catch (error) {
        callback(new UsageError(`line ${line} is no JSON: ${(error as Error).message}`))
      }
    },
  })
}
