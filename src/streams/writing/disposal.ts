import type { Writable } from 'node:stream'
import { disposeWriteStream } from '../node/lifecycle.js'
import { finished } from '../node/node-stream.js'
import { abortError } from '../node/pipeline-failure.js'
import type { Appender } from './appender.js'

/**
 * Implements `await using` for writable() and transform(). Resolves only if all that was written is committed.
 *
 * The block may have failed, so a stream that it has not ended must not finish. end() here only flushes the queue, and the
 * appender then aborts the stream. It does not wait for space, because that could keep the log from ever being closed.
 */
export function storeAndDispose(
  stream: Writable,
  appender: Appender<unknown, unknown>,
  isDone?: () => boolean,
): Promise<void> {
  const isUsed = appender.hasInput || stream.writableLength > 0
  if (!stream.writable || !isUsed) return disposeWriteStream(stream, isDone)

  const aborted = abortError(undefined)
  return new Promise((resolve, reject) => {
    finished(stream, error => (error && error !== aborted ? reject(error) : resolve()))
    appender.abandon(aborted, error => stream.destroy(error))
    stream.end()
  })
}
