import { pipeline } from 'node:stream/promises'
import type { AppendableWal, AtomicWritableOptions } from '../../src/index.js'

/**
 * Makes one attempt with atomicWritable(). A string is sent as lines. Resolves with an answer such as 'stored 1-3' or
 * 'duplicate 1-3', with the status of a refusal, or with the code of any other error.
 */
export function send(
  wal: Pick<AppendableWal<unknown>, 'atomicWritable'>,
  idempotencyKey: AtomicWritableOptions['idempotencyKey'],
  source: Iterable<unknown> | AsyncIterable<unknown>,
  options: Partial<AtomicWritableOptions> = {},
): Promise<string | number> {
  const isText = typeof source === 'string'
  const stream = wal.atomicWritable({ idempotencyKey, input: isText ? 'lines' : 'data', ...options })
  return pipeline(isText ? [source] : source, stream).then(
    () => `${stream.duplicate ? 'duplicate' : 'stored'} ${stream.firstIndex}-${stream.lastIndex}`,
    error => error.statusCode ?? error.code,
  )
}

export const isSuccess = (answer: string | number) => /^(stored|duplicate) /.test(String(answer))
