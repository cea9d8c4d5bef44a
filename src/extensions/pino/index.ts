/**
 * A pino transport that stores lines on disk and forwards them to an HTTP endpoint.
 * @experimental
 * @module walrus-wal/pino
 */

import type { Writable } from 'node:stream'
import { untrackedWorkerFileSystem } from '../../file-system/node.js'
import { systemClock } from '../../util/clock.js'
import { ageOfWorker } from '../../util/timers.js'
import type { PinoTransportOptions } from './options.js'
import { printToStderr } from './reporter.js'
import { startTransport } from './transport.js'

export type { PinoTransportOptions }

/**
 * Stores pino's lines in a bounded log and posts them as `forwardToHttp()` does. Lines survive `process.exit()` and
 * uncaught errors, and the next start sends what is left. No failure reaches the application: dropped lines, refused
 * lines and failing requests are reported on stderr, each at most once a minute and at exit.
 * @experimental
 * @throws At the start only: `WAL_INVALID_OPTION`, or a TypeError for an option of the wrong type.
 * @example
 * ```ts
 * const logger = pino(pino.transport({ target: 'walrus-wal/pino', options: { directory: 'log-buffer', url } }))
 * ```
 */
export default function pinoTransport(options: PinoTransportOptions): Promise<Writable> {
  const host = {
    clock: systemClock,
    fileSystem: untrackedWorkerFileSystem(),
    loadMs: ageOfWorker(),
    print: printToStderr,
  }
  return startTransport(options, host)
}
