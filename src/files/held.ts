/* Keeps busy files open, so that their last lines can be read after they were deleted, or moved out of sight. */
import type { Inventory, TrackedFile } from './inventory.js'
import { type Handle, openForReading } from './system.js'

const MAX_HELD_FILES = 256

export class HeldFiles {
  readonly #inventory: Inventory
  readonly #handles = new Map<TrackedFile, Handle>()

  constructor(inventory: Inventory) {
    this.#inventory = inventory
  }

  async hold(file: TrackedFile): Promise<void> {
    if (this.#handles.has(file) || this.#handles.size >= MAX_HELD_FILES) return
    const handle = await openForReading(file.path).catch(() => undefined)
    if (handle !== undefined) this.#handles.set(file, handle)
  }

  /** Passes each file that is no longer listed to `finish`. Closes it if that returns false, and a listed one once it has settled. */
  async sweep(finish: (file: TrackedFile, handle: Handle) => Promise<boolean>): Promise<void> {
    const inventory = this.#inventory
    for (const [file, handle] of this.#handles) {
      const stays = inventory.isListed(file)
        ? inventory.isDue(file) || !inventory.isSettled(file)
        : await finish(file, handle)
      if (stays) continue
      this.#handles.delete(file)
      await handle.close().catch(() => undefined)
    }
  }

  /** A deleted file keeps its space while it is open, and a paused log may be waiting for just that. */
  async closeDeleted(): Promise<void> {
    for (const [file, handle] of this.#handles) {
      if (this.#inventory.isListed(file)) continue
      const stats = await handle.stat({ bigint: true }).catch(() => undefined)
      if (stats !== undefined && stats.nlink > 0n) continue
      this.#handles.delete(file)
      await handle.close().catch(() => undefined)
    }
  }

  async close(): Promise<void> {
    await Promise.allSettled(Array.from(this.#handles.values(), handle => handle.close()))
  }
}
