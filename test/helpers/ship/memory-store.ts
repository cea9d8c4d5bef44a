import type { ArchiveStore, StoredObject, StoreGetOptions } from '../../../src/extensions/ship/stores/store.js'

interface StoreCall {
  kind: 'put' | 'get' | 'delete' | 'list'
  name: string
  /** Applies the request. A hook can keep it to simulate a request that arrives late. */
  apply: () => unknown
}

/** An in-memory store with fault injection. Instances that share `objects` are clients of one bucket. */
export class MemoryStore implements ArchiveStore {
  name = 'memory'
  isExclusive = true
  releasesBuffer = true
  readonly objects: Map<string, Buffer>
  readonly counts = { put: 0, get: 0, delete: 0, list: 0 }
  /** Hooks that run before and after a request takes effect. They may throw or delay. */
  before: ((call: StoreCall) => unknown) | undefined
  after: ((call: StoreCall) => unknown) | undefined

  constructor(objects = new Map<string, Buffer>()) {
    this.objects = objects
  }

  get names(): string[] {
    return [...this.objects.keys()].filter(name => name.startsWith('objects/')).sort()
  }

  putIfAbsent(name: string, bytes: Uint8Array): Promise<'created' | 'exists'> {
    return this.#call('put', name, () => {
      if (this.objects.has(name)) return 'exists'
      this.objects.set(name, Buffer.from(bytes))
      return 'created'
    })
  }

  get(name: string, { range }: StoreGetOptions = {}): Promise<Uint8Array | undefined> {
    return this.#call('get', name, () => this.objects.get(name)?.subarray(range?.start, range?.end))
  }

  delete(name: string): Promise<void> {
    return this.#call('delete', name, () => void this.objects.delete(name))
  }

  list(prefix: string): Promise<StoredObject[]> {
    return this.#call('list', prefix, () =>
      [...this.objects]
        .filter(([name]) => name.startsWith(prefix))
        .map(([name, { length }]) => ({ name, bytes: length })),
    )
  }

  async #call<R>(kind: StoreCall['kind'], name: string, apply: () => R): Promise<R> {
    this.counts[kind]++
    await this.before?.({ kind, name, apply })
    const result = apply()
    await this.after?.({ kind, name, apply })
    return result
  }
}
