import type { ArchiveStore, StoreCallOptions, StoredObject, StoreGetOptions } from '../../src/ship/store.js'

export interface StoreCall {
  kind: 'put' | 'get' | 'delete' | 'list'
  name: string
  bytes?: Uint8Array
}

/** A store in memory that counts what is asked of it, and fails as it is told. */
export class MemoryStore implements ArchiveStore {
  readonly name = 'memory'
  readonly objects = new Map<string, Uint8Array>()
  readonly calls: StoreCall[] = []
  isExclusive = true
  /** Asked before each call: what it throws is thrown in its place. */
  before: (call: StoreCall, number: number) => void | Promise<void> = () => undefined
  /** Asked behind each call, which has had its effect: what it throws is what the caller gets. */
  after: (call: StoreCall, number: number) => void | Promise<void> = () => undefined

  count(kind: StoreCall['kind']): number {
    return this.calls.filter(call => call.kind === kind).length
  }

  /** Names of the archive's objects, oldest first. */
  get names(): string[] {
    return [...this.objects.keys()].filter(name => name.startsWith('objects/')).sort()
  }

  putIfAbsent(name: string, bytes: Uint8Array, _options?: StoreCallOptions): Promise<'created' | 'exists'> {
    return this.#call({ kind: 'put', name, bytes }, () => {
      if (this.isExclusive && this.objects.has(name)) return 'exists'
      this.objects.set(name, new Uint8Array(bytes))
      return 'created'
    })
  }

  get(name: string, { range }: StoreGetOptions = {}): Promise<Uint8Array | undefined> {
    return this.#call({ kind: 'get', name }, () => {
      const bytes = this.objects.get(name)
      return range === undefined ? bytes && new Uint8Array(bytes) : bytes?.slice(range.start, range.end)
    })
  }

  delete(name: string): Promise<void> {
    return this.#call({ kind: 'delete', name }, () => void this.objects.delete(name))
  }

  list(prefix: string): Promise<StoredObject[]> {
    return this.#call({ kind: 'list', name: prefix }, () =>
      [...this.objects]
        .filter(([name]) => name.startsWith(prefix))
        .map(([name, bytes]) => ({ name, bytes: bytes.length })),
    )
  }

  async #call<R>(call: StoreCall, work: () => R): Promise<R> {
    this.calls.push(call)
    const number = this.calls.length
    await this.before(call, number)
    const result = work()
    await this.after(call, number)
    return result
  }
}
