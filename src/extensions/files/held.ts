/*
 * Owns the descriptors of followed files. A file stays open until it has been visited and has settled, so that its last
 * lines can be read after it has been deleted or moved out of sight.
 */
import type { Departure, Inventory, TrackedFile } from './inventory.js'
import { FileChanged, OpenFile, throwUnreadable } from './open-file.js'
import { type Handle, openForReading } from './system.js'

const MAX_HELD_FILES = 256

export class HeldFiles {
  readonly #inventory: Inventory
  readonly #signal: AbortSignal
  readonly #handles = new Map<TrackedFile, Handle>()

  constructor(inventory: Inventory, signal: AbortSignal) {
    this.#inventory = inventory
    this.#signal = signal
  }

  has(file: TrackedFile): boolean {
    return this.#handles.has(file)
  }

  /** Whether its bytes can still be read. */
  isReading({ file, wasRemoved }: Departure): boolean {
    return wasRemoved && this.has(file)
  }

  /** The open files that are no longer listed. */
  departed(): TrackedFile[] {
    return [...this.#handles.keys()].filter(file => !this.#inventory.isListed(file))
  }

  /** Opens a listed file until close(). It does so even if the file is held, because NFS shows new bytes only then. */
  async open<R>(file: TrackedFile, action: (open: OpenFile) => Promise<R>): Promise<R> {
    const handle = await openForReading(file.path).catch(throwUnreadable)
    let unneeded: Handle | undefined = handle
    try {
      return await OpenFile.borrow(handle, this.#signal, async open => {
        if (!this.#inventory.isInodeOf(file, open.stats)) throw new FileChanged()
        const previous = this.#handles.get(file)
        this.#handles.set(file, handle)
        unneeded = undefined
        await closeQuietly(previous)
        return action(open)
      })
    } finally {
      await closeQuietly(unneeded)
      if (this.#handles.size > MAX_HELD_FILES) await this.close(file)
    }
  }

  /** Reads a file that waits for its visit, and keeps it open if there is room. It can run during that visit. */
  async preview(file: TrackedFile, action: (open: OpenFile) => Promise<void>): Promise<void> {
    const handle = await openForReading(file.path).catch(throwUnreadable)
    let unneeded: Handle | undefined = handle
    try {
      await OpenFile.borrow(handle, this.#signal, open => {
        if (!this.#inventory.isInodeOf(file, open.stats)) throw new FileChanged()
        return action(open)
      })
      if (this.has(file) || this.#handles.size >= MAX_HELD_FILES) return
      this.#handles.set(file, handle)
      unneeded = undefined
    } finally {
      await closeQuietly(unneeded)
    }
  }

  /** Reads a departed file. Resolves with undefined if it has been closed meanwhile. */
  async borrow<R>(file: TrackedFile, action: (open: OpenFile) => Promise<R>): Promise<R | undefined> {
    const handle = this.#handles.get(file)
    return handle && OpenFile.borrow(handle, this.#signal, action)
  }

  /** Notes the last size of a departed file, so that its unread bytes are reported. */
  async close(file: TrackedFile): Promise<void> {
    const stats = this.#inventory.isListed(file) ? undefined : await statQuietly(this.#handles.get(file))
    if (stats !== undefined) this.#inventory.observe(file, stats)
    await this.release(file)
  }

  /** Like close(), for a file whose bytes are not lost. */
  async release(file: TrackedFile): Promise<void> {
    const handle = this.#handles.get(file)
    this.#handles.delete(file)
    await closeQuietly(handle)
  }

  async closeSettled(): Promise<void> {
    const inventory = this.#inventory
    for (const file of this.#handles.keys())
      if (inventory.isListed(file) && inventory.isSettled(file) && !inventory.isDue(file)) await this.close(file)
  }

  /**
   * A deleted file keeps its space while it is open, and a paused log may be waiting for just that. If the file is being
   * visited, the visit ends at its next read.
   */
  async closeDeleted(): Promise<void> {
    for (const file of this.departed()) {
      const stats = await statQuietly(this.#handles.get(file))
      if (stats === undefined || stats.nlink === 0n) await this.close(file)
    }
  }

  async closeAll(): Promise<void> {
    await Promise.all(Array.from(this.#handles.keys(), file => this.close(file)))
  }
}

const statQuietly = (handle: Handle | undefined) => handle?.stat({ bigint: true }).catch(() => undefined)
const closeQuietly = (handle: Handle | undefined) => handle?.close().catch(() => undefined)
