// Loads examples/durable-in-memory-state/key-value-store.ts on a simulated disk, and models its state as a plain fold.
import assert from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'
import { transformSync } from 'rolldown/utils'
import type * as Example from '../../examples/durable-in-memory-state/key-value-store.js'
import type { SimulatedFileSystem } from '../../src/extensions/testing/index.js'
import { json, openWal, snapshotStore, type WalError, type WalOptions } from '../../src/index.js'
import { readProjectFile } from '../helpers/project-files.js'
import { turns } from '../helpers/waiting.js'
import { range } from '../system/contract/fixture.js'

export const MIB = 2 ** 20
/** So many changes take about 1 MiB of log, and so many keys about 1 MiB of a snapshot. */
export const PER_MIB = 250
export const SOURCE = readProjectFile('examples/durable-in-memory-state/key-value-store.ts')

export type Store = Awaited<ReturnType<typeof Example.openKeyValueStore<unknown>>>

interface OpenOptions {
  /** Moves the snapshots out of the log, to a disk that can fail by itself. */
  snapshots?: SimulatedFileSystem
  onError?: (error: unknown) => unknown
  /** An adapted copy of the example. */
  source?: string
  directory?: string
}

const logger = { debug() {}, info() {}, warn() {}, error() {} }

/** Without a `disk`, it uses the real file system. `errors` has what the default `onError` has received. */
export async function open<Result = Store>(disk: SimulatedFileSystem | undefined, options: OpenOptions = {}) {
  const errors: WalError[] = []
  const { snapshots, source = SOURCE, directory = '/kv', onError = (error: WalError) => errors.push(error) } = options
  const body = transformSync('store.ts', source).code.replace(/^import .*|^export /gm, '')
  const openStore = new Function('json', 'openWal', 'snapshotStore', `${body}; return openKeyValueStore`)(
    json,
    (path: string, options: WalOptions) => openWal(path, { ...options, logger, fileSystem: disk }),
    (path: string) => snapshotStore(snapshots ? '/snapshots' : path, { fileSystem: snapshots ?? disk }),
  )
  return { store: (await openStore(directory, onError)) as Result, errors }
}

/** The `n`th change. A value of undefined deletes. It refers to nothing else, so that a child process can use its text. */
export function changeAt(n: number, keys: number): { key: string; value: unknown } {
  let hash = n
  for (let i = 0; i < 2; i++) hash = Math.imul(hash ^ (hash >>> 16), 0x45d9f3b)
  const key = `key-${((hash ^ (hash >>> 16)) >>> 0) % keys}`
  if (n % 7 === 3) return { key, value: undefined }
  return { key, value: n % 25 === 0 ? [null, 0, '', false][n % 4] : { n, text: 'é'.padEnd(4800) } }
}

/** Numbers the changes of one store through its restarts. */
export class Changes {
  submitted = 0
  acknowledged = 0
  readonly keys: number

  constructor(keys = 400) {
    this.keys = keys
  }

  /** Submits the next changes at once. Those that a full disk refuses are always the last, and keep their numbers. */
  async submit(store: Store, count: number): Promise<void> {
    const numbers = range(this.submitted + 1, this.submitted + count)
    this.submitted += count
    const results = await Promise.allSettled(
      numbers.map(n => {
        const { key, value } = changeAt(n, this.keys)
        return value === undefined ? store.delete(key) : store.set(key, value)
      }),
    )
    const errors = results.flatMap(result => (result.status === 'rejected' ? [result.reason as WalError] : []))
    for (const error of errors) if (error.code !== 'WAL_NO_SPACE') throw error
    this.submitted -= errors.length
    this.acknowledged = this.submitted
    if (errors.length > 0) await sleep(20)
  }

  /** Writes in small groups, with time for snapshots in between. */
  async write(store: Store, mebibytes: number, isDone = () => false): Promise<void> {
    const last = this.submitted + Math.round(mebibytes * PER_MIB)
    while (this.submitted < last && !isDone()) {
      await this.submit(store, Math.min(25, last - this.submitted))
      await turns(20)
    }
  }

  /** A copy for an image of the disk. */
  fork(): Changes {
    return Object.assign(new Changes(this.keys), this)
  }

  /** Checks that the store has all acknowledged changes and a prefix of the others, and continues after that prefix. */
  check(store: Store): void {
    const actual = new Map(store.entries())
    const expected = new Map<string, unknown>()
    const count = store.wal.committedIndex
    assert.ok(count >= this.acknowledged && count <= this.submitted, `the log has ${count} changes`)
    for (const n of range(1, count)) {
      const { key, value } = changeAt(n, this.keys)
      if (value === undefined) expected.delete(key)
      else expected.set(key, value)
    }
    assert.deepEqual(actual, expected)
    for (const n of range(0, 39)) assert.deepEqual(store.get(`key-${n}`), expected.get(`key-${n}`))
    this.submitted = this.acknowledged = count
  }

  async checkReopened(disk: SimulatedFileSystem | undefined, options?: OpenOptions): Promise<void> {
    const { store } = await open(disk, options)
    this.check(store)
    await store.close()
  }
}

/** Blocks the `step`th operation on the snapshots. */
export function blockSnapshots(disk: SimulatedFileSystem, step: number) {
  const block = { isReached: false, release() {} }
  let steps = 0
  disk.slow = ({ kind, path }) => {
    if (kind === 'list' || !path.includes('snapshots') || ++steps !== step) return undefined
    block.isReached = true
    return new Promise(resolve => {
      block.release = resolve
    })
  }
  return block
}
