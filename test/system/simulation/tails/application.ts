// Several tails on one follower, which stays open through truncations, erasures, restores and failed fsyncs. The rules:
//
// - A tail delivers the entries of one history, once and in order, or fails because entries were removed.
// - Once the follower has caught up, no new read returns a truncated or erased entry from the tail cache.
// - A slow tail delays no other.
// - Whatever has happened before, tails that keep up share their reads.
import { backupWal } from '../../../../src/extensions/admin/index.js'
import { followWal, json, openWal, type Wal, type WalFollower } from '../../../../src/index.js'
import { CountingFileSystem } from '../../../helpers/disks/counting-file-system.js'
import { Random } from '../../../helpers/random.js'
import type { Application, Run, Scenario } from '../run.js'
import { MINUTE, SECOND, sleep } from '../time.js'
import { Disk, isSyncFailure } from '../world/disk.js'
import { History, type Item, type Payload } from './history.js'
import { type Actions, generate, KEYS, type Plan, REQUIRED, type Step } from './plan.js'
import { Tail } from './tail.js'

const DIRECTORY = '/log'
const POLL_MS = 100
const PATIENCE_MS = 5 * MINUTE
/** A follower retries for five seconds before it gives up on a replaced log. */
const GIVE_UP_MS = 10 * SECOND
const CHECKED_ENTRIES = 12
const SHARING_TAILS = 20
const logger = { debug() {}, info() {}, warn() {}, error() {} }

export const tails: Application<Plan> = {
  weight: 2,
  generate,
  required: REQUIRED,

  async run(scenario, run) {
    const operator = new Operator(scenario, run)
    await operator.start()
    const steps: Step[] = [{ do: 'catchUp' }, ...scenario.steps, { do: 'drain' }]
    for (const step of steps) {
      if (step.pauseMs !== undefined) await sleep(step.pauseMs)
      run.trace('STEP', step)
      const hangs = await Promise.race([operator[step.do](step as never), sleep(PATIENCE_MS).then(() => true)])
      if (hangs) run.alarm(`liveness:step-hangs:${step.do}`)
      if (run.alarms.size > 0) return
    }
    await operator.checkSharing()
  },
}

/** Has a method for each step. */
class Operator {
  readonly #plan: Plan
  readonly #run: Run
  readonly #random: Random
  readonly #disk: Disk
  readonly #followerCalls: CountingFileSystem
  readonly #history = new History()
  #wal!: Wal<Payload>
  #follower!: WalFollower<Payload>
  #tails: Tail[] = []
  #backup: { directory: string; items: Item[]; erased: Set<Item> } | undefined
  #backups = 0
  /** Set from a restore until the follower has either failed or caught up. */
  #isRestored = false

  constructor(plan: Plan & Scenario, run: Run) {
    this.#plan = plan
    this.#run = run
    this.#random = new Random(plan.seed)
    this.#disk = new Disk(plan.seed, plan.diskLatencyMs ?? 0)
    const isLocal = async () => plan.isLocal === true
    this.#followerCalls = new CountingFileSystem(Object.assign(this.#disk.fileSystem, { isLocal }))
  }

  async start(): Promise<void> {
    await this.#openWriter()
    await this.#openFollower()
  }

  async #openWriter(): Promise<void> {
    const { format, segmentMaxBytes = 1 << 19 } = this.#plan
    const options = { fileSystem: this.#disk.fileSystem, format, segmentMaxBytes, reserveBytes: 0, logger }
    this.#wal = await openWal(DIRECTORY, { ...options, encoding: json<Payload>() })
  }

  async #openFollower(): Promise<void> {
    const { fileSystem } = this.#followerCalls
    const options = { fileSystem, readCacheBytes: this.#plan.readCacheBytes, pollIntervalMs: POLL_MS, logger }
    this.#follower = await followWal(DIRECTORY, { ...options, encoding: json<Payload>() })
  }

  async #append(keys: string[], bytes = 10): Promise<void> {
    const filler = 'x'.repeat(bytes)
    await this.#wal.appendEntries(keys.map(key => ({ key, data: { id: this.#history.add(key).id, filler } })))
  }

  async write({ commits, batch = 1, bytes, everyMs }: Actions['write']): Promise<void> {
    for (let i = 0; i < commits; i++) {
      const keys = Array.from({ length: batch }, () => this.#random.pick(...KEYS))
      await this.#append(keys, bytes)
      if (everyMs !== undefined) await sleep(everyMs)
    }
  }

  async truncateAfter({ count }: Actions['truncateAfter']): Promise<void> {
    const { items } = this.#history
    // A deletion must stay once the entries before it are erased.
    const lastDeletion = items.findLast(({ isDeletion }) => isDeletion)?.index ?? 0
    items.length = Math.max(items.length - count, this.#wal.firstIndex - 1, lastDeletion)
    for (const tail of this.#tails) tail.causes.add('after')
    await this.#wal.truncateAfter(items.length)
  }

  async truncateBefore({ keep }: Actions['truncateBefore']): Promise<void> {
    for (const tail of this.#tails) tail.causes.add('before')
    await this.#wal.truncateBefore(Math.max(this.#wal.firstIndex, this.#history.items.length + 1 - keep))
  }

  async erase({ key }: Actions['erase']): Promise<void> {
    // That format cannot erase entries.
    if (this.#plan.format === 'ndjson') return
    const history = this.#history
    const ofKey = history.items.filter(item => item.key === key)
    for (const item of ofKey) item.mayBeErased = true
    const deletion = Object.assign(history.add(key), { isDeletion: true, mayBeErased: true })
    await this.#wal.deleteKey(key, { id: deletion.id, filler: '' })
    await this.#wal.compact()
    for (const item of ofKey) history.erased.add(item)
  }

  async failSync(): Promise<void> {
    const { items } = this.#history
    const acknowledged = items.length
    await this.#disk.failSyncDuring(`${DIRECTORY}/0`, () => this.#append([...KEYS], 3000))
    const hasFailed = this.#wal.status === 'failed'
    await this.#wal.close().catch(error => {
      if (!isSyncFailure(error)) throw error
    })
    await sleep(this.#random.pick(0, SECOND))
    await this.#openWriter()
    if (hasFailed && this.#wal.lastIndex === acknowledged) items.length = acknowledged
  }

  async backup(): Promise<void> {
    const directory = `/backup-${++this.#backups}`
    await backupWal(DIRECTORY, directory, { fileSystem: this.#disk.fileSystem })
    this.#backup = { directory, items: [...this.#history.items], erased: new Set(this.#history.erased) }
  }

  async restore(): Promise<void> {
    if (this.#backup === undefined) return
    const { directory, items, erased } = this.#backup
    this.#backup = undefined
    this.#isRestored = true
    for (const tail of this.#tails) tail.causes.add('restore')

    await this.#wal.close()
    await this.#disk.fileSystem.rename(DIRECTORY, `${directory}-replaced`)
    await this.#disk.fileSystem.rename(directory, DIRECTORY)
    Object.assign(this.#history, { items, erased })
    await this.#openWriter()
    // Until an append starts a new epoch, the follower cannot tell the older copy from a stale watermark.
    await this.write({ commits: 1 })
  }

  leave({ tail }: Actions['leave']): void {
    this.#tails[tail]?.stop()
  }

  async catchUp(): Promise<void> {
    if (this.#isRestored) await this.#replaceFailedFollower()
    await this.#follower.catchUp()
    await this.#checkNewestEntries()
    this.#tails = this.#plan.tails.map((plan, i) => {
      const tail = this.#tails[i]
      return tail?.hasEnded === false ? tail : new Tail(this.#follower, plan, this.#history, this.#run)
    })
  }

  async #replaceFailedFollower(): Promise<void> {
    this.#isRestored = false
    await sleep(GIVE_UP_MS)
    this.#run.trace('after the restore, the follower is', this.#follower.status)
    if (this.#follower.status !== 'failed') return
    for (const tail of this.#tails) tail.stop()
    await this.#follower.close()
    await this.#openFollower()
  }

  /** Reads each entry alone, because a replay that starts before the tail cache would take them all from the file. */
  async #checkNewestEntries(): Promise<void> {
    const { items, byId, erased } = this.#history
    const from = Math.max(this.#wal.firstIndex, items.length + 1 - CHECKED_ENTRIES)
    const reads = items.slice(from - 1).map(({ index }) => this.#follower.replay({ from: index, to: index }).toArray())
    const found = (await Promise.all(reads)).flat().map(({ data }) => byId[data.id]!)
    const alarm = (name: string, item: Item | undefined) => item && this.#run.alarm(name, `entry ${item.index}`)

    const truncated = found.find(item => !items.includes(item))
    alarm('safety:follower:truncated-entry', truncated)
    const revived = found.find(item => erased.has(item))
    alarm('safety:follower:erased-entry', revived)
    const missing = items.slice(from - 1).find(item => !item.mayBeErased && !found.includes(item))
    alarm('safety:follower:missing-entry', missing)
  }

  async drain(): Promise<void> {
    await this.catchUp()
    // Every tail selects this key.
    await this.#append([KEYS[0]])
    for (const tail of this.#tails) tail.isHurried = true
    while (this.#tails.some(tail => this.#isBehind(tail))) await sleep(POLL_MS)
    for (const tail of this.#tails) tail.isHurried = false
  }

  #isBehind({ hasEnded, last }: Tail): boolean {
    return !hasEnded && last !== this.#history.items.at(-1)
  }

  /** Beside a stalled tail, many others receive several commits with fewer reads than there are tails. */
  async checkSharing(): Promise<void> {
    for (const tail of this.#tails) tail.stop()
    await this.#follower.catchUp()
    const start = (pauseMs?: number) => new Tail(this.#follower, { pauseMs }, this.#history, this.#run)
    start(PATIENCE_MS)
    const fast = Array.from({ length: SHARING_TAILS }, () => start())
    await this.write({ commits: 1, everyMs: 2 * SECOND })

    this.#followerCalls.clear()
    await this.write({ commits: 3, everyMs: 2 * SECOND })
    if (fast.some(tail => this.#isBehind(tail))) this.#run.alarm('liveness:tail-is-delayed')
    const reads = this.#followerCalls.calls(/^read(Sync)? (segment|\d)/)
    if (reads >= SHARING_TAILS) this.#run.alarm('work:tails-do-not-share', `${reads} reads`)
  }
}
