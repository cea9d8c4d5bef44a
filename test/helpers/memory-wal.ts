import type { Log, ReadableLog } from '../../src/core/backend.js'
import { setInternals, type WalInternals } from '../../src/core/internals.js'
import type { TailOptions, Wal } from '../../src/core/types.js'
import { iterate } from '../../src/streams/iterator.js'
import { replayRequest, tailRequest } from '../../src/streams/read-options.js'

/** As much of a Wal over a Log as the rxjs adapters use. */
export function walOver<T, In>(log: Log<T, In>): Wal<T, In> {
  const wal = {
    get lastIndex() {
      return log.lastIndex
    },
    async append(data: In) {
      const index = log.accept(data)
      await log.committed(index)
      return index
    },
    tail: (options?: number | TailOptions<T>) => iterate(log, tailRequest(options)),
    replay: (options?: number | TailOptions<T>) => iterate(log, replayRequest(options)),
  }
  setInternals(wal, { log: log as unknown as ReadableLog<unknown> } as WalInternals)
  return wal as unknown as Wal<T, In>
}
