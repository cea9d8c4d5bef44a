import { Writable } from 'node:stream'
import { StringDecoder } from 'node:string_decoder'
import { Buffers } from './buffers.js'
import type { Host } from './host.js'
import { LineQueue } from './line-queue.js'
import { type PinoTransportOptions, resolveOptions } from './options.js'
import { Reporter } from './reporter.js'
import { Spool } from './spool.js'

/** The transport with an injectable host. Lines pass through a `LineQueue`, the `Spool` and a `Forwarder`. */
export async function startTransport(options: PinoTransportOptions, host: Host): Promise<Writable> {
  const { directory, ...settings } = resolveOptions(options)
  const { clock, loadMs = 0 } = host
  const startedAt = clock.monotonic() - loadMs
  const reporter = new Reporter(host)
  const spool = new Spool({ ...settings, buffers: new Buffers(directory, host, reporter), clock, reporter })
  await spool.start(loadMs)
  const queue = new LineQueue(spool, clock, reporter, clock.monotonic() - startedAt)
  const decoder = new StringDecoder()

  return new Writable({
    // pino's flush() waits for 'drain'. With a limit of 0, it therefore waits until the lines are stored.
    highWaterMark: 0,
    decodeStrings: false,
    writev(chunks, done) {
      const text = chunks.map(({ chunk }) => (typeof chunk === 'string' ? chunk : decoder.write(chunk))).join('')
      queue.write(text).then(() => done(), done)
    },
    // At exit, pino ends the stream and blocks the main thread until it closes.
    destroy(error, done) {
      queue.close().then(() => done(error), done)
    },
  })
}
