import { WalError } from '../../common/errors.js'
import { MAX_PRODUCERS } from '../../common/keys.js'
import type { Logger } from '../../common/types/opening.js'
import { nextTick } from '../../util/timers.js'

const WARNING_SHARE = 0.8
const ADVICE = `Call deleteProducer() only for a source that will never be sent again, because a repeat would then be stored twice. For uploads and requests, use atomicWritable() instead, which detects a repeat for as long as the log keeps its entries.`

/** Refuses a producer beyond MAX_PRODUCERS, and warns before that. */
export class ProducerLimit {
  readonly #logName: string
  readonly #logger: Logger
  /** Only a higher count warns again, so a log whose producers come and go does not warn for each. */
  #warnedCount = 0

  constructor(logName: string, logger: Logger) {
    this.#logName = logName
    this.#logger = logger
  }

  /** Call this for an id that is not among `producers`. Throws WAL_TOO_MANY_PRODUCERS. */
  checkNew(id: string, producers: ReadonlyMap<string, unknown>): void {
    const count = producers.size + 1
    if (count > MAX_PRODUCERS) throw tooManyProducers(id)
    if (count <= this.#warnedCount || count < WARNING_SHARE * MAX_PRODUCERS) return

    this.#warnedCount = count
    const fields = { log: this.#logName, producers: count, maxProducers: MAX_PRODUCERS, error: ADVICE }
    // A logger may append to this log, which must not happen in the middle of an admission.
    nextTick(() => this.#logger.warn(fields, 'the log is near its limit of producers'))
  }
}

function tooManyProducers(id: string): WalError {
  const message = `Cannot add producer '${id}': the log has reached its limit of ${MAX_PRODUCERS} producers. ${ADVICE}`
  return new WalError('WAL_TOO_MANY_PRODUCERS', message, { producer: id })
}
