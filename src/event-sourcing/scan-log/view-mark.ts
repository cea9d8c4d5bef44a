import { markView, NOT_WRITABLE, unmark, viewMarkEnd } from '../../checkpoints/marks.js'
import type { FileSystem } from '../../common/backend/file-system.js'
import { viewMarkName } from '../../common/hold-kind.js'
import { internalsOf, type WalInternals } from '../../common/internals.js'
import { parsePosition } from '../../common/position.js'
import { isNoSpace } from '../../file-system/errno.js'
import { withAccessOf } from '../../file-system/file-mode.js'
import { withIoErrors } from '../../file-system/io-error.js'
import { removeIfExists } from '../../file-system/remove-file.js'
import { makeDirectory } from '../../file-system/sync-parent.js'
import { readFile, writeAndClose } from '../../file-system/transfer.js'
import { CONSUMERS_NAME, MANIFEST_NAME } from '../../segments/model/name.js'
import { systemClock } from '../../util/clock.js'
import { bestEffort, orUndefined, settled } from '../../util/promises.js'

/** A file beside the snapshots, with the path that their directory had at the last start. */
const HOME_NAME = 'held-as'
const RENEWAL_CHECK_MS = 60_000

/** The hold of a view on a follower of files. It is named after the view's directory. See checkpoints/marks.ts. */
export class ViewMark {
  readonly #wal: WalInternals
  readonly #fs: FileSystem
  readonly #view: string
  readonly #directory: string
  readonly #marks: string
  #stored = { position: '', replace: false, until: 0 }
  /** A renewal must not bring back the mark that a move is replacing. */
  #queue: Promise<unknown> = Promise.resolve()
  #cancelRenewal: (() => void) | undefined
  #hasWarned = false

  constructor(wal: object, view: string, directory: string) {
    this.#wal = internalsOf(wal)!
    this.#fs = this.#wal.fileSystem!
    this.#view = view
    this.#directory = directory
    this.#marks = `${this.#wal.log.name}/${CONSUMERS_NAME}`
  }

  /** Never advances the hold, because the loaded snapshot may not be durable. */
  async start(position: string): Promise<void> {
    await withIoErrors('creating', this.#directory, () => makeDirectory(this.#fs, this.#directory))
    await this.#store(position, false)
    this.#renewLater()
    await bestEffort(this.#removeMarkOfFormerPath())
    await this.#wal.log.follower!.reachWriter()
  }

  move(position: string): Promise<void> {
    return this.#store(position, true)
  }

  /** For a view that no longer holds its entries this way. A mark that stays is listed, and usually ends by itself. */
  async remove(): Promise<void> {
    await bestEffort(this.#realPath().then(path => this.#unmark(path)))
  }

  stopRenewing(): void {
    this.#cancelRenewal?.()
  }

  /** It has a timer of its own, because neither a long rebuild nor a long `saveIntervalMs` may end the hold. */
  #renewLater(): void {
    this.#cancelRenewal = systemClock.setTimer(() => {
      const { position, replace, until } = this.#stored
      if (until < viewMarkEnd(systemClock.now())) void bestEffort(this.#store(position, replace))
      this.#renewLater()
    }, RENEWAL_CHECK_MS)
  }

  #store(position: string, replace: boolean): Promise<void> {
    const { log } = this.#wal
    this.#stored = { position, replace, until: 0 }
    const stored = this.#queue.then(async () => {
      const name = viewMarkName(this.#view, await this.#realPath())
      const fs = await withAccessOf(this.#fs, `${log.name}/${MANIFEST_NAME}`)
      const now = systemClock.now()
      await markView(fs, this.#marks, { name, position: parsePosition(position)!, now, replace })
      this.#stored.until = viewMarkEnd(now)
    })
    this.#queue = settled(stored)
    return withIoErrors('storing the hold of a view in', this.#marks, () => stored.catch(this.#warnIfRefused))
  }

  /** A read-only mount and a full disk must not stop the view. */
  readonly #warnIfRefused = (cause: NodeJS.ErrnoException): void => {
    if (!NOT_WRITABLE.has(cause.code) && !isNoSpace(cause)) throw cause
    const { log, logger } = this.#wal
    const error = `This process cannot write to ${this.#marks} (${cause.code}), so a deletion can end the view '${this.#view}' for good. Make that directory writable, or pass moveHold or hold: false`
    if (!this.#hasWarned) logger?.warn({ log: log.name, view: this.#view, error }, 'view holds no entries')
    this.#hasWarned = true
  }

  /** If the former path still exists, this directory is a copy, and the original needs its hold. */
  async #removeMarkOfFormerPath(): Promise<void> {
    const [file, path] = [`${this.#directory}/${HOME_NAME}`, await this.#realPath()]
    const former = (await orUndefined(readFile(this.#fs, file)))?.toString()
    if (former === path) return
    if (former && (await this.#fs.stat(former)) === undefined) await this.#unmark(former)
    await removeIfExists(this.#fs, file)
    await writeAndClose(await this.#fs.open(file, 'create'), Buffer.from(path))
  }

  #unmark(path: string): Promise<void> {
    return unmark(this.#fs, this.#marks, 'view', viewMarkName(this.#view, path))
  }

  /** Each release of a program may reach the directory through another link. */
  async #realPath(): Promise<string> {
    return (await this.#fs.realPath?.(this.#directory)) ?? this.#directory
  }
}
