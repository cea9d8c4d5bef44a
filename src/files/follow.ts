import { relative, sep } from 'node:path'
import type { LogBackend } from '../core/backend.js'
import { unsupported } from '../core/capabilities.js'
import { reasonOf, WalError } from '../core/errors.js'
import { attachedSources, canAppend, internalsOf } from '../core/internals.js'
import type { Wal } from '../core/types/log.js'
import type { Logger } from '../core/types/opening.js'
import { checkArgument, checkOptions, oneOf, rules } from '../core/validate.js'
import { closedError, onInterruption, waitForSettled } from '../streams/lifecycle.js'
import { abortable, onAbort } from '../util/abort.js'
import { types } from '../util/builtins.js'
import { systemClock } from '../util/clock.js'
import { escapeControls } from '../util/printable.js'
import { Content, FileChanged, HEAD_BYTES, UnreadableFile } from './content.js'
import { Folder, keyOf, type Listed, type Listing } from './folder.js'
import {
  continues,
  type Doubt,
  describe,
  hasStemOf,
  identify,
  inodeOf,
  isRotated,
  PROOF_BYTES,
  unterminated,
} from './identity.js'
import { readBatches } from './line-reader.js'
import { MAX_FILES, type Position, Positions } from './positions.js'
import type { FilesReport, FollowFilesOptions, UnreadFile } from './types.js'

const optionRules = {
  match: { must: 'be a RegExp', isType: (value: unknown) => types.isRegExp(value), required: true as const },
  name: {
    must: 'be 1 to 64 letters, digits, hyphens or underscores',
    isType: (value: unknown) => typeof value === 'string',
    isValid: (value: unknown) => /^[\w-]{1,64}$/.test(value as string),
    required: true as const,
  },
  once: rules.boolean,
  parse: rules.function,
  onInvalid: rules.function,
  unterminated: oneOf('wait', 'keep'),
  edited: oneOf('refuse', 'store'),
  settleMs: rules.duration,
  pollMs: rules.duration,
  signal: rules.signal,
}

/**
 * Stores each line of files that only grow exactly once, through crashes, rotation and gzip compression. Files that
 * changed earlier are read first. Waits while the log is full, and rejects if the log fails, closes or is truncated.
 *
 * @experimental
 * @example
 * await followFiles(wal, '/var/log/app', { name: 'app', match: /\.log$/, signal })
 */
export async function followFiles<In>(
  wal: Wal<unknown, In>,
  folder: string,
  options: FollowFilesOptions<In>,
): Promise<FilesReport> {
  checkArgument('followFiles()', 'wal', wal, rules.localLog)
  checkArgument('followFiles()', 'folder', folder, rules.directory)
  checkOptions('followFiles()', options, optionRules)
  const { log: anyLog, fileSystem, shared, logger } = internalsOf(wal)!
  if (!canAppend(wal) || shared !== undefined || fileSystem === undefined)
    throw unsupported(anyLog, 'followFiles()', 'Pass the log that openWal() returns or onOwner receives.')

  const log = anyLog as LogBackend<unknown, unknown>
  const { name, signal } = options
  const stop = new AbortController()
  const positions = new Positions(log, name, stop.signal)
  const follower = new Follower(log, positions, folder, { ...options, signal: stop.signal } as Options, logger)
  let interruption: Error | undefined
  const subscriptions = [
    onInterruption(log, error => {
      interruption ??= error ?? closedError(log.name)
      stop.abort()
    }),
    signal?.aborted ? stop.abort() : signal && onAbort(signal, () => stop.abort()),
  ]
  attachedSources(wal).add(follower)
  try {
    // producers() does not count the batches that an earlier call has left in the queue.
    await abortable(log.sync(stop.signal), stop.signal)
    await positions.load(await wal.producers())
    await follower.run()
    await abortable(waitForSettled(log, log.lastIndex), stop.signal)
  } catch (error) {
    if (!signal?.aborted) throw interruption ?? error
  } finally {
    for (const unsubscribe of subscriptions) unsubscribe?.()
    attachedSources(wal).delete(follower)
    positions.release()
  }
  return follower.report()
}

type Options = FollowFilesOptions & { signal: AbortSignal }

/** The outcome of the last visit to a file. */
interface Visit extends Listed {
  readonly doubt?: (Doubt & { since: number; isOld: boolean; retryAt: number }) | undefined
}

/** A file that left the folder before it was read to its end. Another file may still continue its position. */
interface Vanished extends Listed {
  readonly position: Position | undefined
}

const NO_ROOM: Doubt = {
  reason: 'limit',
  detail: `A log follows at most ${MAX_FILES} files, and fewer if it has other producers`,
}

const REMEDIES: Partial<Record<UnreadFile['reason'], string>> = {
  duplicate: 'Remove one of them, or exclude it with match',
  edited: "If it was edited, undo that. If all of its lines are new, set edited: 'store'",
  unreadable: 'Repair it, or exclude it with match',
  limit: 'Remove files that are stored, or use another log',
}

class Follower {
  readonly #log: LogBackend<unknown, unknown>
  readonly #positions: Positions
  readonly #root: string
  readonly #folder: Folder
  readonly #options: Options
  readonly #settleMs: number
  readonly #logger: Logger | undefined
  readonly #visits = new Map<string, Visit>()
  #listing: Listing = { files: new Map(), errors: new Map() }
  /** Newer than #listing if storing a file took long. */
  #latest = this.#listing
  readonly #vanished = new Map<string, Vanished>()
  #pathsByInode = new Map<string, string>()
  /** The files that the current scan has yet to read, with the size of their changes. */
  readonly #due = new Map<string, number>()
  readonly #counts = { entries: 0, invalidLines: 0, skippedFiles: 0, vanishedFiles: 0 }
  /** Whether files still waited for room after the last eviction. */
  #isAtLimit = false

  constructor(
    log: LogBackend<unknown, unknown>,
    positions: Positions,
    root: string,
    options: Options,
    logger?: Logger,
  ) {
    this.#log = log
    this.#positions = positions
    this.#root = root
    this.#folder = new Folder(root, options.match, log.name)
    this.#options = options
    this.#settleMs = options.settleMs ?? 10_000
    this.#logger = logger
  }

  async run(): Promise<void> {
    const { once, signal } = this.#options
    try {
      await this.#scan()
      if (this.#listing.errors.has(this.#root)) throw this.#listing.errors.get(this.#root)!.error
      // A later file of the same scan may have resolved a doubt.
      if (once && this.#unread().length > 0) await this.#scan()
      while (!once) {
        const { files } = this.#listing
        const keysByPath = new Map([...files].map(([key, { path }]) => [path, key]))
        const earliest = systemClock.monotonic() + files.size / 2
        const latest = systemClock.monotonic() + this.#pollMs
        for (let isKnown = true; isKnown; ) {
          const written = await this.#folder.changes(earliest, latest, signal)
          isKnown = written !== undefined
          for (const path of written ?? []) {
            const key = keysByPath.get(path)
            if (key !== undefined && isKnown) isKnown = await this.#visit(key, path, 'event')
          }
        }
        await this.#scan()
      }
    } finally {
      this.#folder.close()
      this.#reportVanished([...this.#vanished.keys()])
    }
  }

  report(): FilesReport {
    const lagBytes = [...this.#due.values()].reduce((sum, bytes) => sum + bytes, 0)
    return { ...this.#counts, lagBytes, unread: this.#unread() }
  }

  problems(): string[] {
    const { lagBytes, unread } = this.report()
    const refused = unread.filter(file => file.isRefused).map(file => file.message)
    if (refused.length > 5) refused.splice(5, Infinity, `${refused.length - 5} more files are not read.`)
    if (this.#log.status === 'paused') refused.push(`At least ${lagBytes} bytes in ${this.#root} wait for the log.`)
    return refused
  }

  get #pollMs(): number {
    return this.#options.pollMs ?? Math.max(1000, 10 * this.#latest.files.size)
  }

  #tell(level: 'info' | 'warn', fields: object, message: string): void {
    this.#logger?.[level]({ log: this.#log.name, ...fields }, message)
  }

  #unread(): UnreadFile[] {
    const unlisted = [...this.#listing.errors].map(([path, { error, isNeeded }]) =>
      unreadFile(path, unreadable(error), isNeeded),
    )
    const visited = [...this.#visits.values()].flatMap(({ path, doubt }) =>
      doubt === undefined ? [] : unreadFile(path, doubt, doubt.reason === 'limit' ? this.#isAtLimit : doubt.isOld),
    )
    return [...unlisted, ...visited]
  }

  async #list(watches: boolean): Promise<Listing> {
    const previous = this.#latest
    this.#latest = await this.#folder.list(watches, previous)
    const { files, errors } = this.#latest
    for (const [path, { error }] of errors)
      if (!previous.errors.has(path)) this.#tell('warn', { path, detail: reasonOf(error) }, 'a path cannot be listed')
    for (const key of this.#vanished.keys()) if (files.has(key)) this.#vanished.delete(key)
    for (const [key, listed] of previous.files) {
      if (files.has(key)) continue
      const visit = this.#visits.get(key)
      const file: Visit = visit !== undefined && visit.stats.size >= listed.stats.size ? visit : listed
      // A copy has been logged once it is old, and its bytes are stored.
      const isCopy = file.doubt?.isOld && (file.doubt.reason === 'copy' || file.doubt.reason === 'duplicate')
      if (isCopy || (file === visit && file.doubt === undefined)) continue
      this.#vanished.set(key, { ...file, position: this.#positions.byInode.get(inodeOf(file.stats)) })
    }
    return this.#latest
  }

  /** Otherwise a file could come and go unnoticed while the log is full. */
  async #listDuring(work: Promise<void>): Promise<void> {
    let listing: Promise<unknown> | undefined
    const schedule = () => systemClock.setTimer(list, Math.min(this.#pollMs, 60_000))
    const list = () => {
      listing ??= this.#list(false).then(() => (listing = undefined))
      cancel = schedule()
    }
    let cancel = schedule()
    await work.finally(() => {
      cancel()
      return listing
    })
  }

  #reportVanished(keys: readonly string[]): void {
    for (const key of keys) {
      const file = this.#vanished.get(key)
      if (file === undefined) continue
      this.#vanished.delete(key)
      const position = file.position ?? this.#positions.byInode.get(inodeOf(file.stats))
      const bytes = Number(file.stats.size) - (position?.offset ?? 0)
      if (bytes <= 0) continue
      this.#counts.vanishedFiles++
      this.#tell('warn', { path: file.path, bytes }, 'a file vanished before it was read to its end')
    }
  }

  /** Evicts only after every file has had its chance to continue a position, and only if all could be listed. */
  async #scan(): Promise<void> {
    let waiting: number
    let evicted: number
    do {
      // Starts over if a file is renamed or truncated meanwhile, but no file can do that for ever.
      for (let attempt = 1; !(await this.#tryScan(attempt === 4)); attempt++);
      waiting = [...this.#visits.values()].filter(({ doubt }) => doubt?.reason === 'limit').length
      const isComplete = ![...this.#listing.errors.values()].some(({ isNeeded }) => isNeeded)
      evicted = isComplete ? await this.#positions.evict(waiting, () => this.#needed()) : 0
      if (evicted > 0) this.#tell('info', { count: evicted }, 'the positions of missing files were forgotten')
    } while (waiting > 0 && evicted > 0)
    if (waiting > 0 && !this.#isAtLimit) this.#tell('warn', { count: waiting }, 'files wait for room in the log')
    this.#isAtLimit = waiting > 0
  }

  async #tryScan(isLast: boolean): Promise<boolean> {
    // A rotation during a listing can hide the old file from it, so new files count only if a second listing agrees.
    let hasNewFiles = false
    for (let i = 0; i < 3; i++) {
      const known = this.#listing.files
      this.#listing = await this.#list(!this.#options.once)
      const { files } = this.#listing
      if (files.size === known.size && [...files.keys()].every(key => known.has(key))) break
      hasNewFiles = true
    }
    const { files } = this.#listing
    if (hasNewFiles || [...files].some(([key, { path }]) => this.#visits.get(key)?.path !== path))
      this.#pathsByInode = new Map([...files.values()].map(({ path, stats }) => [inodeOf(stats), path]))
    for (const key of this.#visits.keys()) if (!files.has(key)) this.#visits.delete(key)

    const vanished = [...this.#vanished.keys()]
    const isDueNow = ([key, file]: [string, Listed]) => isDue(file, this.#visits.get(key), hasNewFiles, this.#positions)
    const due = [...files].filter(isDueNow)
    due.sort(([, a], [, b]) => Number(a.stats.mtimeNs - b.stats.mtimeNs || a.stats.birthtimeNs - b.stats.birthtimeNs))
    this.#due.clear()
    for (const [key, { stats }] of due) {
      const stored = this.#positions.byInode.get(inodeOf(stats))?.offset ?? 0
      this.#due.set(key, Math.max(0, Number(stats.size) - stored))
    }
    for (const [key, file] of due) {
      // A file that was empty must wait for a listing that has the last lines of its predecessor.
      if (file.stats.size === 0n) this.#visits.set(key, file)
      else if (isDueNow([key, file]) && !(await this.#visit(key, file.path, isLast ? 'last listing' : 'listing')))
        return false
      this.#due.delete(key)
    }
    this.#reportVanished(vanished)
    return true
  }

  /** Returns false if the folder must be listed again first. Only a fresh listing can identify a file. */
  async #visit(key: string, path: string, cause: 'event' | 'listing' | 'last listing'): Promise<boolean> {
    const options = this.#options
    options.signal.throwIfAborted()
    let { stats } = this.#listing.files.get(key)!
    let position = this.#positions.byInode.get(inodeOf(stats))
    let doubt: Doubt | undefined
    try {
      doubt = await Content.use(path, async content => {
        if (keyOf(content.stats) !== key) throw new FileChanged()
        stats = content.stats
        if (content.size === 0) return undefined
        const isSettled = systemClock.now() - Number(stats.ctimeMs) >= this.#settleMs
        const keepsRest = content.isCompressed || (options.unterminated === 'keep' && isSettled)
        if (position === undefined || !(await continues(content, position))) {
          if (cause === 'event') throw new FileChanged()
          const positions = this.#positions.all.values()
          const onReplaced = ({ offset }: Position) =>
            this.#tell('warn', { path, offset }, 'a file was replaced, and is stored from its start')
          const around = { positions, pathOf: this.#pathOf, isSettled, keepsRest, onReplaced }
          const found = await identify(content, this.#nameOf(path), around)
          if (found === undefined || 'offset' in found) position = found
          else if (found.reason === 'edited' && options.edited === 'store') position = undefined
          else return found
        }
        if (position === undefined && !this.#positions.hasRoom) return NO_ROOM
        position ??= this.#positions.create()
        await this.#listDuring(this.#store(key, content, path, position, keepsRest))
        return content.size > position.offset ? unterminated(content.size - position.offset) : undefined
      })
    } catch (error) {
      if (error instanceof FileChanged && cause !== 'last listing') return false
      if (!(error instanceof UnreadableFile)) throw error
      doubt = unreadable(error)
    }

    const previous = this.#visits.get(key)?.doubt
    const changedAt = Math.min(systemClock.now(), Number(stats.ctimeMs))
    const since = previous?.reason === doubt?.reason && doubt?.reason === 'edited' ? previous!.since : changedAt
    const isOld = systemClock.now() - since >= this.#settleMs || (options.once === true && doubt?.reason === 'edited')
    const retryAt = isOld && previous?.isOld ? systemClock.now() + 6 * this.#settleMs : 0
    this.#visits.set(key, { path, stats, doubt: doubt && { ...doubt, since, isOld, retryAt } })
    if (doubt !== undefined && doubt !== NO_ROOM && isOld && !(previous?.isOld && previous.reason === doubt.reason))
      this.#tell('warn', unreadFile(path, doubt, true), 'a file is not read to its end')
    return true
  }

  #nameOf(path: string): string {
    return relative(this.#root, path).replaceAll(sep, '/')
  }

  readonly #pathOf = (position: Position): string | undefined =>
    this.#positions.byInode.get(position.inode) === position ? this.#pathsByInode.get(position.inode) : undefined

  async #store(key: string, content: Content, path: string, position: Position, keepsRest: boolean): Promise<void> {
    const positions = this.#positions
    const { parse, onInvalid } = this.#options
    const name = this.#nameOf(path)
    let identity = describe(content, name, position.offset)
    const isMoved = position.offset > 0 && (identity.inode !== position.inode || identity.stem !== position.stem)
    if (!isMoved && content.size === position.offset) return

    await content.sync()
    if (isMoved) {
      const fields = { path, offset: position.offset }
      if (identity.inode !== position.inode && content.size === position.offset) {
        this.#counts.skippedFiles++
        const isRoutine = isRotated(identity) && position.offset >= PROOF_BYTES
        this.#tell(isRoutine ? 'info' : 'warn', fields, 'a new file has the bytes of a stored one, and is skipped')
      } else if (identity.inode !== position.inode && !hasStemOf(identity, position))
        this.#tell('warn', fields, 'a file is taken for a renamed copy')
      await positions.ready()
      await positions.append(position, { ...identity, offset: position.offset, check: position.check }, [])
    }
    for await (const batch of readBatches(this.#log, content, position, { path, keepsRest, parse })) {
      const { entries, invalid, offset, check, gapOffset } = batch
      if (gapOffset) this.#tell('warn', { path, offset: gapOffset }, 'a gap of zeros is stored, and is not read again')
      for (const { error, line, offset } of invalid) {
        const problem = reasonOf(error).replace(/^Line \d+/, 'It')
        const message = `The line at byte ${offset} of ${path} is invalid. ${problem}`
        const located = new WalError(error.code, message, { cause: error.cause, offset })
        if (onInvalid === undefined) throw located
        onInvalid(located, line, { path, offset })
        this.#counts.invalidLines++
      }
      if (position.offset < HEAD_BYTES) identity = describe(content, name, offset)
      await positions.ready()
      const appended = positions.append(position, { ...identity, offset, check }, entries)
      this.#counts.entries += entries.length
      if (this.#due.has(key)) this.#due.set(key, content.size - offset)
      await appended
    }
  }

  /** A file that was not read because of a position would be stored if that were forgotten. */
  #needed(): Set<Position> {
    const doubted = [...this.#visits.values()].flatMap(({ doubt }) => doubt?.position ?? [])
    return new Set([...doubted, ...[...this.#positions.all.values()].filter(this.#pathOf)])
  }
}

function isDue({ path, stats }: Listed, visit: Visit | undefined, hasNewFiles: boolean, positions: Positions): boolean {
  if (visit?.path !== path || visit.stats.size !== stats.size || visit.stats.ctimeNs !== stats.ctimeNs) return true
  const { doubt } = visit
  if (doubt === undefined || (doubt.reason === 'unterminated' && doubt.retryAt > 0)) return false
  if (doubt.reason === 'limit') return positions.hasRoom
  return hasNewFiles || systemClock.now() >= doubt.retryAt
}

function unreadable(error: unknown): Doubt {
  return { reason: 'unreadable', detail: reasonOf(error) }
}

function unreadFile(path: string, { reason, detail }: Doubt, isOld: boolean): UnreadFile {
  const remedy = REMEDIES[reason]
  const message = escapeControls(`${path} is not read to its end. ${detail}.${remedy ? ` ${remedy}.` : ''}`)
  return { path, reason, isRefused: isOld && remedy !== undefined, message }
}
