/*
 * The loop of one call. A *scan* lists the folder and visits each file that has changed, oldest first. Between two scans,
 * change events lead to visits of files that are already identified.
 */
import { WalError } from '../../core/errors.js'
import { waitForSettled } from '../../streams/lifecycle.js'
import { abortable } from '../../util/abort.js'
import { escapeControls } from '../../util/printable.js'
import type { Context } from './context.js'
import { DepartedReader } from './departed.js'
import { mayBeSameFile } from './fingerprint.js'
import { HeldFiles } from './held.js'
import { wasReadFrom } from './identity.js'
import { Inventory, type TrackedFile } from './inventory.js'
import { assertLogIsOutside, listFolder } from './listing.js'
import { Losses } from './losses.js'
import { activeOf, inReadingOrder } from './rotation.js'
import type { FilesReport } from './types.js'
import { type Cause, type Outcome, Visitor } from './visitor.js'
import { Watcher } from './watcher.js'

/** These keep the listings of an idle folder below 1% of a core, and those of a busy one at about 10%. */
const MIN_POLL_MS = 1000
const POLL_MS_PER_PATH = 10
const MIN_PAUSE_MS_PER_PATH = 0.5
/** How often a listing or a scan starts over because the folder has changed meanwhile. */
const MAX_ATTEMPTS = 4
const MAX_HEALTH_REASONS = 5

export class Scanner {
  /** See `Attachment`. */
  readonly kind = 'files'
  readonly #root: string
  readonly #context: Context
  readonly #inventory: Inventory
  readonly #held: HeldFiles
  readonly #losses: Losses
  readonly #visitor: Visitor
  readonly #departed: DepartedReader
  /** Undefined with `once`. */
  readonly #watcher: Watcher | undefined

  constructor(root: string, context: Context) {
    const { options, clock, signal } = context
    this.#root = root
    this.#context = context
    this.#inventory = new Inventory(context)
    this.#held = new HeldFiles(this.#inventory, signal)
    this.#losses = new Losses(context, this.#inventory, this.#held)
    this.#visitor = new Visitor(context, this.#inventory, this.#held, this.#losses)
    this.#departed = new DepartedReader(context, this.#inventory, this.#held, this.#losses, this.#visitor)
    this.#watcher = options.once ? undefined : new Watcher(clock, signal)
  }

  /** Without `once`, it ends only by rejecting. */
  async run(): Promise<void> {
    const inventory = this.#inventory
    const watcher = this.#watcher
    const { log, options, positions, signal } = this.#context
    try {
      await assertLogIsOutside(this.#root, log.name)
      const superseded = await positions.load()
      await this.#assertNotRenamed()
      await this.#whileListing(() => positions.deleteSuperseded(superseded))
      await this.#scan()
      const failure = inventory.listing.errors.get(this.#root)
      if (failure !== undefined) throw failure.error

      // A later file of the same scan may have resolved a doubt.
      if (watcher === undefined && inventory.due().length + inventory.departures.size > 0) await this.#scan()
      while (watcher !== undefined) {
        await this.#followEvents(watcher)
        await this.#scan()
      }
      await this.#whileListing(() => abortable(waitForSettled(log, log.lastIndex), signal))
    } finally {
      watcher?.close()
      await this.#held.closeAll()
      // The call may have ended between a rotation and the listing that would have shown the rotated file.
      if (inventory.departures.size > 0) inventory.update(await listFolder(this.#root, options.match, log.name))
      this.#losses.reportRest()
    }
  }

  report(): FilesReport {
    const { lagBytes } = this.#inventory
    const { vanishedFiles } = this.#losses
    return { ...this.#visitor.counts, lagBytes, vanishedFiles, unread: this.#inventory.unread() }
  }

  /** One sentence for each condition that makes health() fail. */
  problems(): string[] {
    const { lagBytes, unread } = this.report()
    const refused = unread.filter(file => file.isRefused)
    const problems = refused.slice(0, MAX_HEALTH_REASONS).map(file => file.message)
    if (refused.length > problems.length) problems.push(`${refused.length - problems.length} more files are not read.`)
    if (this.#context.log.status === 'paused' && lagBytes > 0)
      problems.push(`At least ${lagBytes} bytes in ${this.#root} wait for the log.`)
    return problems
  }

  /** Throws WAL_MISMATCH if this name has stored nothing yet, and another one has stored one of its files. */
  async #assertNotRenamed(): Promise<void> {
    const { positions, signal } = this.#context
    if (positions.all.length > 0 || positions.otherNames.length === 0) return
    await this.#list()
    const files = this.#inventory.due().map(file => ({ path: file.path, ...this.#inventory.inodeOf(file) }))
    for (const name of positions.otherNames)
      for (const position of positions.storedUnder(name)) {
        const file = files.find(each => mayBeSameFile(each, position))
        if (file === undefined || !(await wasReadFrom(file.path, file, position, signal))) continue
        const message = `${escapeControls(file.path)} is already stored under the name '${name}', and a new name would store its lines again. Pass name: '${name}' to followFiles(), or a match that leaves out the files of that name.`
        throw new WalError('WAL_MISMATCH', message)
      }
  }

  get #listedPaths(): number {
    const { files, folders } = this.#inventory.listing
    return files.size + folders.size
  }

  get #pollIntervalMs(): number {
    return this.#context.options.pollIntervalMs ?? Math.max(MIN_POLL_MS, POLL_MS_PER_PATH * this.#listedPaths)
  }

  /** Returns when the next scan is due. */
  async #followEvents(watcher: Watcher): Promise<void> {
    const now = this.#context.clock.monotonic()
    const times = { earliest: now + MIN_PAUSE_MS_PER_PATH * this.#listedPaths, latest: now + this.#pollIntervalMs }
    const next = () => watcher.next(times, () => this.#exposedFiles())
    for (let written = await next(); written !== undefined; written = await next()) {
      for (const path of written) {
        const file = this.#inventory.fileAt(path)
        if (file !== undefined && (await this.#visit(file, 'event')) !== 'done') watcher.requestListing()
      }
    }
  }

  /**
   * The files whose new lines could be gone before a flooded folder is read again. An open file survives its deletion, but
   * no truncation. So once a writer has shown that it destroys lines, open files count too.
   */
  #exposedFiles(): TrackedFile[] {
    const inventory = this.#inventory
    const isSafe = (file: TrackedFile) =>
      this.#held.has(file) ? !this.#losses.hasWarned : file.name.endsWith('.gz') || activeOf(file, inventory)
    return inventory.files.filter(file => !isSafe(file))
  }

  async #scan(): Promise<void> {
    const { positions, notify } = this.#context
    const inventory = this.#inventory
    let waiting: number
    let forgotten: number
    do {
      for (let attempt = 1; ; attempt++) if (await this.#tryScan(attempt === MAX_ATTEMPTS)) break
      waiting = inventory.waitingForRoom
      forgotten = await this.#whileListing(() => positions.makeRoom(waiting))
      if (forgotten > 0) notify('info', { count: forgotten }, 'the positions of missing files were forgotten')
    } while (waiting > 0 && positions.hasRoom)

    if (waiting > 0 && !inventory.isAtLimit) notify('warn', { count: waiting }, 'files wait for room in the log')
    inventory.isAtLimit = waiting > 0
  }

  /** Returns false if a file was renamed or truncated meanwhile. */
  async #tryScan(isLast: boolean): Promise<boolean> {
    const inventory = this.#inventory
    // A rotation during a listing can hide the old file from it, so a change counts only if the next listing agrees.
    for (let attempt = 1; attempt <= MAX_ATTEMPTS; attempt++) {
      this.#watcher?.reset()
      if (!(await this.#list())) break
    }

    if (!(await this.#whileListing(() => this.#departed.readAll())) && !isLast) return false
    const departures = [...inventory.departures]
    let isComplete = true
    for (const [file, stats] of inReadingOrder(inventory).map(file => [file, file.stats] as const)) {
      // If it was compressed while it waited, its copy is not in this list, and the later files would overtake it.
      if (!inventory.isListed(file) && !isLast) return false
      if (!inventory.isDue(file)) continue
      // A file that was empty must wait for a listing that has the last lines of its predecessor.
      if (stats.size === 0n) {
        inventory.conclude(file, { name: file.name, stats, isSettled: false }, undefined)
        continue
      }
      const outcome = await this.#visit(file, isLast ? 'last listing' : 'listing')
      if (outcome === 'stale') return false
      if (outcome === 'put off') isComplete = false
    }
    if (!isComplete) return false

    await this.#held.closeSettled()
    await this.#losses.reportVanished(departures)
    this.#losses.reportReplaced()
    inventory.noteMissing()
    return true
  }

  /** Returns whether files were added, removed or truncated. */
  async #list(): Promise<boolean> {
    const { log, options, signal } = this.#context
    const listing = await listFolder(this.#root, options.match, log.name)
    signal.throwIfAborted()
    this.#watcher?.watch(listing.folders, listing.files.size)
    const hasChanged = this.#inventory.update(listing)
    if (log.status === 'paused') await this.#held.closeDeleted()
    for (const file of this.#inventory.files) await this.#visitor.preview(file)
    return hasChanged
  }

  #visit(file: TrackedFile, cause: Cause): Promise<Outcome> {
    return this.#whileListing(() => this.#visitor.visit(file, cause))
  }

  /** Every wait for the log must go through this. Otherwise a file could come and go unnoticed while the log is full. */
  async #whileListing<R>(visit: () => Promise<R>): Promise<R> {
    let isVisiting = true
    let listing: Promise<void> | undefined
    const schedule = (): (() => void) =>
      this.#context.clock.setTimer(() => {
        const departures = [...this.#inventory.departures]
        // A listing rejects only after an abort, which ends the visit too.
        listing = this.#list()
          .then(() => this.#losses.reportVanished(departures))
          .then(
            () => {
              if (isVisiting) cancel = schedule()
            },
            () => undefined,
          )
      }, this.#pollIntervalMs)
    let cancel = schedule()
    try {
      return await visit()
    } finally {
      isVisiting = false
      cancel()
      await listing
    }
  }
}
