import type { LogReader } from '../core/backend.js'
import type { Clock } from '../util/clock.js'
import type { ArchiveCatalog, PendingObject } from './catalog.js'
import type { LogFiles, LogView } from './log-files.js'
import type { SealedObject } from './object-encoding.js'
import type { ObjectMemory } from './object-memory.js'
import type { ObjectWriter } from './object-writer.js'

export interface ObjectMakerConfig {
  log: LogReader<unknown>
  files: LogFiles
  clock: Clock
  writer: ObjectWriter
  /** Bytes of segments in one object. */
  maxBytes: number
  memory: ObjectMemory
  /** Told of every look; what it throws ends the making. */
  onLook: (book: ArchiveCatalog, view: LogView) => void
}

/** What there is of a log that is not in the archive yet, as the next object. */
export interface NextObject {
  draft: PendingObject
  sealed: SealedObject
  view: LogView
  /** What is in the archive once this is. */
  book: ArchiveCatalog
}

export interface Look {
  /** When it began. */
  at: number
  /** Undefined: there is nothing new. */
  next: NextObject | undefined
}

/** Looks at a log, and makes the object that is to follow those in a book. Stores nothing, so it may be done ahead. */
export class ObjectMaker {
  readonly #config: ObjectMakerConfig

  constructor(config: ObjectMakerConfig) {
    this.#config = config
  }

  async look(book: ArchiveCatalog): Promise<Look> {
    const { log, files, clock, writer, maxBytes, memory, onLook } = this.#config
    const at = clock.monotonic()
    // In this order: no checkpoint may lie beyond what is shipped with it.
    const view = await this.#lookAt(log.durableIndex)
    const checkpoints = await files.checkpoints(view.manifest.logId)
    onLook(book, view)
    const { fs, format } = files
    const now = clock.now()
    const draft = await book.draft({ fs, format, view, checkpoints, now, maxBytes, memory })
    if (draft === undefined) return { at, next: undefined }
    const sealed = await writer.seal(draft, book.sequence + 1, { epoch: view.epochs.at(-1)!, now })
    for (const piece of draft.payload.splice(0)) memory.give(piece)
    const record = { bytes: sealed.bytes.length, digest: sealed.header.digest }
    return { at, next: { draft, sealed, view, book: book.with(draft, record) } }
  }

  /** In the writer's process what was durable by now is seen once the writer has noted it for readers, milliseconds later. */
  async #lookAt(durableIndex: number): Promise<LogView> {
    const { files, clock, log } = this.#config
    let view = await files.look()
    for (let attempt = 0; attempt < 20 && view.lastIndex < Math.min(durableIndex, log.durableIndex); attempt++) {
      await new Promise<void>(resolve => clock.setTimer(resolve, 5, { keepAlive: true }))
      view = await files.look()
    }
    return view
  }
}
