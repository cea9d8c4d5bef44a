import assert from 'node:assert/strict'
import { it } from 'vitest'
import { copyWal } from '../../src/admin/index.js'
import { internalsOf } from '../../src/core/internals.js'
import { resize } from '../../src/core/tuning.js'
import type { Entry, Wal, WalReader } from '../../src/index.js'
import { SimulatedFileSystem } from '../../src/testing/simulated.js'
import { Random } from '../../src/testing/simulation/random.js'
import { openLog } from '../helpers/open-log.js'
import { IS_SOAK } from '../helpers/tier.js'
import { SMALL } from '../helpers/tuning.js'
import { turns } from '../helpers/waiting.js'
import { filesIn, follow } from '../log/compaction/fixture.js'

const KEYS = ['a', 'b', 'c']
const PROGRAMS = Number(process.env['ERASURE_PROGRAMS'] ?? (IS_SOAK ? 2000 : 50))
const FIRST_SEED = Number(process.env['ERASURE_SEED'] ?? 1)

interface Stored {
  entry: Entry<string>
  /** `'maybe'` while a compaction that could have erased it has not been observed. */
  erased: boolean | 'maybe'
}

/** Runs random operations on a log and compares it, its files, a follower and copies with a list of entries. */
class Run {
  readonly #random: Random
  #fs = new SimulatedFileSystem()
  #wal!: Wal<string>
  #follower!: WalReader<string>
  #model: Stored[] = []
  /** The names of truncated entries, which the next complete compaction must erase. */
  readonly #truncated: string[] = []
  #names = 0
  readonly trace: string[] = []

  constructor(seed: number) {
    this.#random = new Random(seed)
  }

  async run(): Promise<void> {
    await this.#open()
    const random = this.#random
    const steps = {
      append: () => this.#append(),
      appendMore: () => this.#append(),
      appendAgain: () => this.#append(),
      delete: () => this.#delete(),
      deleteAgain: () => this.#delete(),
      truncate: () => this.#truncate(),
      rotate: () => this.#wal.rotate(),
      compact: () => this.#compact(random.chance(0.2) ? random.below(this.#wal.lastIndex + 1) : undefined),
      compactDuringChange: () => this.#compactDuringChange(),
      compactAndCrash: () => this.#compactAndCrash(),
      copy: () => this.#checkCopy(),
    }
    const names = Object.keys(steps) as (keyof typeof steps)[]
    try {
      for (let step = 0; step < 40; step++) {
        const name = names[random.below(names.length)]!
        this.trace.push(name)
        await steps[name]()
        await this.#check(this.#wal)
      }
      await this.#compact(undefined)
      assert.deepEqual((await this.#wal.verify()).findings, [])
    } finally {
      await Promise.allSettled([this.#wal.close(), this.#follower.close()])
    }
  }

  async #open(): Promise<void> {
    const sync = this.#random.chance(0.5) ? 'always' : 'never'
    this.#wal = await openLog(this.#fs, { sync, reserveBytes: 0, rotation: { maxEntries: 3 + this.#random.below(30) } })
    this.#follower = await follow(this.#fs)
  }

  #key(): string {
    return KEYS[this.#random.below(KEYS.length)]!
  }

  #payload(): string {
    return `<${++this.#names}>`.padEnd(4 + this.#random.below(this.#random.chance(0.1) ? 9000 : 40), '.')
  }

  async #record(written: Promise<unknown>): Promise<void> {
    const from = this.#wal.committedIndex + 1
    await written
    for (const entry of await this.#wal.replay({ from }).toArray()) this.#model.push({ entry, erased: false })
  }

  #append(): Promise<void> {
    const random = this.#random
    const entries = Array.from({ length: 1 + random.below(5) }, () => ({
      data: this.#payload(),
      ...(random.chance(0.8) && { key: this.#key() }),
      ...(random.chance(0.3) && { headers: { name: `<${this.#names}>` } }),
    }))
    const producer = random.chance(0.3) ? { id: 'source', sequence: this.#names } : undefined
    return this.#record(this.#wal.appendEntries(entries, producer && { producer }))
  }

  async #delete(): Promise<void> {
    const key = this.#key()
    const data = this.#payload()
    await this.#record(
      this.#random.chance(0.5) ? this.#wal.deleteKey(key, data) : this.#wal.append(data, { key, deletes: 'earlier' }),
    )
  }

  async #truncate(): Promise<void> {
    const { firstIndex, lastIndex } = this.#wal
    const count = this.#random.below(Math.min(8, lastIndex - firstIndex + 2))
    const isHead = this.#random.chance(0.5)
    this.trace.push(isHead ? `before ${firstIndex + count}` : `after ${lastIndex - count}`)
    await (isHead ? this.#wal.truncateBefore(firstIndex + count) : this.#wal.truncateAfter(lastIndex - count))
    const removed = this.#model.splice(isHead ? 0 : this.#model.length - count, count)
    this.#truncated.push(...removed.map(nameOf))
  }

  /** The entries that a later entry up to `upTo` deletes. */
  #deleted(upTo = Infinity): Stored[] {
    const hides = (later: Entry<string>, { key, index, version }: Entry<string>) =>
      later.key === key && later.index > index && later.index <= upTo && version! < (later.firstVersion ?? 0)
    // A deletion stays until one that is at least as strong replaces it.
    const outlasts = (later: Entry<string>, entry: Entry<string>) => (entry.firstVersion ?? 0) <= later.firstVersion!
    return this.#model.filter(({ entry }) =>
      this.#model.some(later => hides(later.entry, entry) && outlasts(later.entry, entry)),
    )
  }

  #mayErase(): void {
    for (const stored of this.#deleted()) stored.erased ||= 'maybe'
  }

  async #compact(upTo: number | undefined): Promise<void> {
    const { compactedIndex } = await this.#wal.compact({ upTo, compress: this.#random.chance(0.3) })
    assert(compactedIndex >= (upTo ?? this.#wal.lastIndex) && compactedIndex <= this.#wal.lastIndex)
    for (const stored of this.#deleted(compactedIndex)) stored.erased = true
    const names = this.#model.filter(({ erased }) => erased === true).map(nameOf)
    const files = Buffer.concat([...(await filesIn(this.#fs)).values()]).toString('latin1')
    for (const name of upTo === undefined ? [...names, ...this.#truncated] : names)
      assert(!files.includes(name), `${name} is still stored`)
    await (internalsOf(this.#follower)!.log as { refresh?(): Promise<void> }).refresh!()
    await this.#check(this.#follower)
  }

  async #compactDuringChange(): Promise<void> {
    this.#mayErase()
    this.#fs.slow = ({ path }) => (path.endsWith('compact.tmp') ? turns(1) : undefined)
    const compacting = this.#wal.compact({ compress: this.#random.chance(0.3) })
    await turns(this.#random.below(25))
    await (this.#random.chance(0.7) ? this.#truncate() : this.#append())
    this.#mayErase()
    await compacting
    this.#fs.slow = undefined
  }

  async #compactAndCrash(): Promise<void> {
    this.#mayErase()
    const [fs, seed, isKill] = [this.#fs, this.#random.below(1000), this.#random.chance(0.5)]
    const takeImage = () => (isKill ? fs.killImage({ seed }) : fs.crashImage({ seed }))
    if (!isKill) await this.#wal.sync()
    let image = takeImage()
    let left = this.#random.below(40)
    fs.onOperation = () => {
      if (left-- > 0) image = takeImage()
    }
    await this.#wal.compact({ compress: this.#random.chance(0.3) })
    fs.onOperation = undefined
    await Promise.all([this.#wal.close(), this.#follower.close()])
    this.#fs = image
    await this.#open()
  }

  async #checkCopy(): Promise<void> {
    await using copy = await openLog(undefined, {
      format: this.#random.chance(0.5) ? 'binary' : 'ndjson',
      reserveBytes: 0,
    })
    await copyWal(this.#wal, copy)
    const deleted = this.#deleted()
    const expected = this.#model.filter(stored => !stored.erased && !deleted.includes(stored)).map(nameOf)
    assert.deepEqual(
      (await copy.replay().toArray()).map(entry => nameOf({ entry })),
      expected,
    )
    for (const key of KEYS) assert.equal(await copy.version(key), await this.#wal.version(key))
  }

  async #check(log: WalReader<string>): Promise<void> {
    const found = await log.replay().toArray()
    for (const stored of this.#model) {
      if (stored.erased === 'maybe') stored.erased = !found.some(({ index }) => index === stored.entry.index)
      // A stub has a key only if it was a deletion.
      if (stored.erased && stored.entry.firstVersion === undefined) stored.entry = { ...stored.entry, key: undefined }
    }
    const readable = this.#model.filter(({ erased }) => !erased).map(({ entry }) => entry)
    assert.deepEqual(found, readable)
    assert.deepEqual(await log.replay({ reverse: true }).toArray(), readable.toReversed())
    for (const key of KEYS) {
      const entries = this.#model.map(({ entry }) => entry).filter(entry => entry.key === key)
      assert.equal(await log.version(key), entries.at(-1)?.version ?? 0, `version of ${key}`)
      const first = Math.max(1, ...entries.map(({ firstVersion = 1 }) => firstVersion))
      const live = readable.filter(entry => entry.key === key && entry.version! >= first)
      assert.deepEqual(await log.replay({ key, from: 'start' }).toArray(), live, `entries of ${key}`)
    }
  }
}

function nameOf({ entry }: Pick<Stored, 'entry'>): string {
  return entry.data.slice(0, entry.data.indexOf('>') + 1)
}

it('erases exactly the deleted and truncated entries, through truncations and crashes', {
  timeout: IS_SOAK ? 3_600_000 : 120_000,
}, async () => {
  for (let seed = FIRST_SEED; seed < FIRST_SEED + PROGRAMS; seed++) {
    const restore = resize(seed % 2 === 0 ? SMALL : {})
    const run = new Run(seed)
    await run
      .run()
      .catch(cause => {
        throw new Error(`ERASURE_SEED=${seed} failed after: ${run.trace.join(', ')}`, { cause })
      })
      .finally(restore)
  }
})
