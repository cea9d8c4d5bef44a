// Runs all features of a store at once against a model: functions that throw, onError and onDelete, during rewrites, backups
// and full outputs. The seed fixes the random choices, but not the scheduling.
import { deepStrictEqual, ok } from 'node:assert'
import { expect, it } from 'vitest'
import { openStateStore, type StateStore, type StateTransaction } from '../../../src/extensions/state-store/index.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { Random } from '../../../src/extensions/testing/simulation/random.js'
import { type Entry, isDeletion, json, openWal, type WalError, type WalOptions } from '../../../src/index.js'
import { nextTurn } from '../../../src/util/timers.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import { IS_SOAK } from '../../helpers/tier.js'
import { useTuning } from '../../helpers/use-tuning.js'
import { SMALL_BATCHES, upTo } from './helpers.js'
import { type Fate, FIRST, includes, type Version, Versions } from './versions.js'

useTuning({ stateBlockKeys: 32, stateSortedKeys: 8, rewriteSliceSize: 100, rewriteSlackSize: 1000 })

const STEP_FATES: Fate[] = ['commit', 'commit', 'commit', 'throw', 'refused result', 'swallowed refusal']
const UPDATE_FATES: Fate[] = [...STEP_FATES, 'too many results']
const BOUNDED = { retention: { maxBytes: 2 ** 18, holdForConsumers: ['sink'] } }
const UPDATES_PER_LIFE = 60

/** A disk that a store can be opened from. It must hold `floor`, or a later version. */
interface Image {
  readonly disk: SimulatedFileSystem
  readonly root: string
  readonly floor: Version
  /** The sink has let retention delete the results up to here. */
  readonly releasedIndex: number
}

type Logs = Awaited<ReturnType<typeof openLogs>>
type Event = 'takenBackInRewrite' | 'onError' | 'onDelete' | 'stoppedRun' | 'rewrite' | 'backup' | 'fullOutput'

/** The names are those of a backup. */
async function openLogs({ disk, root }: Image, outputOptions?: WalOptions) {
  const common = { fileSystem: disk, logger: fakeLogger().logger, reserveBytes: 0, segmentMaxBytes: 2 ** 14 }
  return {
    input: await openWal(`${root}/input-job`, { ...common, encoding: json<Fate>() }),
    changelog: await openWal(`${root}/changelog`, { ...common, encoding: json() }),
    output: await openWal(`${root}/output`, { ...common, ...SMALL_BATCHES, ...outputOptions, encoding: json() }),
  }
}

const closeLogs = (logs: Logs) => Promise.all(Object.values(logs).map(log => log.close()))

function callsFor(entry: Entry<Fate>): string[] {
  const calls = entry.firstVersion === undefined ? [] : [`onDelete ${entry.key}`]
  return isDeletion(entry) ? calls : [...calls, `${entry.data === 'commit' ? 'step' : 'onError'} ${entry.index}`]
}

/** Checks that the state, the output and the input are those of one version, and returns that. */
async function recover(image: Image, versions: Versions): Promise<Version> {
  const logs = await openLogs({ ...image, disk: image.disk.killImage({ seed: 1 }) })
  const store = await openStateStore(logs.changelog, { output: logs.output })
  const version = versions.shownBy(store)
  ok(includes(version, image.floor), `Version ${image.floor.id} was shown, but ${image.root} lacks it`)

  const { firstIndex } = logs.output
  ok(
    firstIndex <= image.releasedIndex + 1,
    `The output starts at ${firstIndex}, but its sink is at ${image.releasedIndex}`,
  )
  const results = (await logs.output.replay().toArray()).map(({ data }) => (data as { id: number }).id)
  deepStrictEqual(results, version.results.slice(firstIndex - 1))
  const calls = (await logs.input.replay().toArray()).flatMap(callsFor)
  deepStrictEqual(version.calls, calls.slice(0, version.calls.length))
  await store.close()
  await closeLogs(logs)
  return version
}

/** One run of a program, from opening its store to closing it. */
class Life {
  /** Crashes and backups. */
  readonly images: Image[] = []
  readonly #start: Image
  readonly #logs: Logs
  readonly #store: StateStore
  readonly #versions: Versions
  readonly #random: Random
  readonly #events: Set<Event>
  /** The store would take a failed check for the error of a function. */
  readonly #failedChecks: unknown[] = []
  /** The input that this life has appended. */
  readonly #fed: Fate[] = []
  #shown: Version
  #releasedIndex: number
  #isCompacting = false

  constructor(start: Image, logs: Logs, store: StateStore, versions: Versions, random: Random, events: Set<Event>) {
    this.#start = start
    this.#logs = logs
    this.#store = store
    this.#versions = versions
    this.#random = random
    this.#events = events
    this.#shown = start.floor
    this.#releasedIndex = start.releasedIndex
  }

  async run(): Promise<void> {
    const { input, changelog, output } = this.#logs
    const { disk } = this.#start
    const endAtStart = input.lastIndex
    disk.slow = () => (this.#random.chance(0.3) ? nextTurn() : undefined)
    disk.onOperation = () => this.#random.chance(0.002) && this.#crash()
    // The next rewrite would mend what this one has left out.
    changelog.on('truncate', () => {
      this.#events.add('rewrite')
      this.#crash()
    })
    const freeing: Promise<unknown>[] = []
    const onPause = () => freeing.push(this.#freeOutput())
    output.on('pause', onPause)
    this.#store.on('change', () => this.#check(() => this.#look()))

    const stop = new AbortController()
    const processing = this.#process(stop.signal)
    const traffic = Promise.all([this.#feed(), this.#update(), this.#update()])
    await Promise.all([traffic, this.#compactUntil(traffic)])
    await Promise.race([processing, this.#untilProcessed()])
    this.#look()
    stop.abort()
    await processing
    output.off('pause', onPause)
    await Promise.all(freeing)
    await this.#store.close()
    disk.onOperation = undefined

    if (this.#failedChecks.length > 0) throw this.#failedChecks[0]
    const entries = await input.replay().toArray()
    deepStrictEqual(
      entries.slice(endAtStart).map(({ data }) => data),
      this.#fed,
    )
    deepStrictEqual(this.#shown.calls, entries.flatMap(callsFor))
    await closeLogs(this.#logs)
    this.#crash()
  }

  async #feed(): Promise<void> {
    for (const _ of upTo(20)) {
      const entries = upTo(1 + this.#random.below(4)).map(() => ({
        data: this.#pick(STEP_FATES),
        key: `user/${this.#random.below(3)}`,
        deletes: this.#random.chance(0.15) ? this.#pick(['key', 'earlier'] as const) : undefined,
      }))
      await this.#logs.input.appendEntries(entries)
      this.#fed.push(...entries.map(({ data }) => data))
      await this.#store.update(() => undefined).catch(ignoreFullLog)
    }
  }

  /** Sometimes onError throws too. That takes back a whole chunk and stops the run, which then starts again. */
  async #process(signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      let poisoned: number | undefined
      const step = ({ data, index }: Entry<Fate>, tx: StateTransaction) => void this.#call(tx, data, `step ${index}`)
      const running = this.#store.process(this.#logs.input, 'job', step, {
        signal,
        chunkMaxBytes: this.#pick([100, 1000]),
        onDelete: (key, tx) => {
          this.#events.add('onDelete')
          this.#call(tx, 'commit', `onDelete ${key}`)
        },
        onError: (_error, { index }, tx) => {
          this.#events.add('onError')
          if (this.#random.chance(0.15)) poisoned ??= index
          this.#call(tx, index === poisoned ? 'throw' : 'commit', `onError ${index}`)
        },
      })
      await running.catch(error => this.#noteStoppedRun(error))
    }
  }

  /** The wait rejects whenever the run does. */
  async #untilProcessed(): Promise<void> {
    const { input } = this.#logs
    try {
      await input.waitForProcessed('job', input.lastIndex)
    } catch (error) {
      this.#noteStoppedRun(error as Error)
      await nextTurn()
      await this.#untilProcessed()
    }
  }

  #noteStoppedRun(error: Error): void {
    if ((error.cause as Error | undefined)?.message !== 'planned') throw error
    this.#events.add('stoppedRun')
  }

  async #update(): Promise<void> {
    for (const n of upTo(UPDATES_PER_LIFE / 2)) {
      const fate = this.#pick(UPDATE_FATES)
      const version = await this.#store
        .update(tx => this.#call(tx, fate))
        .catch(error => (fate === 'commit' ? ignoreFullLog(error) : undefined))
      this.#look()
      ok(version === undefined || includes(this.#shown, version), 'An acknowledged update is not shown')
      if (n === UPDATES_PER_LIFE / 4) await this.#backUp()
    }
  }

  async #compactUntil(traffic: Promise<unknown>): Promise<void> {
    let isOver = false
    void Promise.allSettled([traffic]).then(() => (isOver = true))
    while (!isOver) {
      this.#isCompacting = true
      await this.#store.compact().catch(ignoreFullLog)
      this.#isCompacting = false
      await nextTurn()
    }
  }

  /** A full output refuses a backup. Without a retry, the scheduling would decide whether any backup is checked. */
  async #backUp(): Promise<void> {
    const [root, floor] = [`/backup-${this.#random.below(2 ** 30)}`, this.#shown]
    try {
      await this.#store.backup(root)
    } catch (error) {
      ignoreFullLog(error as WalError)
      await nextTurn()
      return this.#backUp()
    }
    this.images.push({
      disk: this.#start.disk.crashImage({ seed: 0 }),
      root,
      floor,
      releasedIndex: this.#releasedIndex,
    })
    this.#events.add('backup')
  }

  /** The sink is down until the output has been full for a while. */
  async #freeOutput(): Promise<void> {
    const { output } = this.#logs
    this.#events.add('fullOutput')
    for (const _ of upTo(5)) await nextTurn()
    this.#look()
    this.#crash()
    this.#releasedIndex = output.committedIndex
    await output.consumer('sink').checkpoint(this.#releasedIndex)
  }

  #call(tx: StateTransaction, fate: Fate, call?: string): Version {
    if (fate !== 'commit' && this.#isCompacting) this.#events.add('takenBackInRewrite')
    const parent = this.#check(() => {
      const version = this.#versions.shownBy(tx)
      ok(includes(version, this.#shown), 'A transaction lacks a version that the store has shown')
      return version
    })
    return this.#versions.run(tx, parent, fate, call)
  }

  #look(): void {
    const version = this.#versions.shownBy(this.#store)
    ok(includes(version, this.#shown), 'The store has taken back a version that it has shown')
    this.#shown = version
  }

  #crash(): void {
    const { disk, root } = this.#start
    // Seed 0 loses every unsynced write, and seed 1 none. The others tear them.
    this.images.push({
      disk: disk.crashImage({ seed: this.#random.below(4) }),
      root,
      floor: this.#shown,
      releasedIndex: this.#releasedIndex,
    })
  }

  #check<Value>(check: () => Value): Value {
    try {
      return check()
    } catch (error) {
      this.#failedChecks.push(error)
      throw error
    }
  }

  #pick<Value>(values: readonly Value[]): Value {
    return values[this.#random.below(values.length)]!
  }
}

function ignoreFullLog(error: WalError): undefined {
  if (error.code !== 'WAL_NO_SPACE') throw error
}

/** Each life goes on from a clean shutdown, a crash or a backup of the one before. */
async function runHistory(seed: number, events: Set<Event>): Promise<void> {
  const random = new Random(seed)
  const versions = new Versions(random)
  let start: Image = { disk: new SimulatedFileSystem(), root: '/live', floor: FIRST, releasedIndex: 0 }
  for (const _ of upTo(3)) {
    const logs = await openLogs(start, BOUNDED)
    const store = await openStateStore(logs.changelog, { output: logs.output })
    const life = new Life(start, logs, store, versions, random, events)
    await life.run()

    const recovered: Image[] = []
    for (const image of life.images) recovered.push({ ...image, floor: await recover(image, versions) })
    start = recovered[random.below(recovered.length)]!
  }
}

const firstSeed = Number(process.env['SEED'] ?? (IS_SOAK ? Date.now() % 1_000_000 : 1))

it('keeps state, results and position in step while functions fail during rewrites, backups and full outputs', async () => {
  const events = new Set<Event>()
  for (let seed = firstSeed; seed < firstSeed + (IS_SOAK ? 100 : 2); seed++) {
    await runHistory(seed, events).catch(cause => {
      throw new Error(`The history with SEED=${seed} failed`, { cause })
    })
  }
  const expected = ['backup', 'fullOutput', 'onDelete', 'onError', 'rewrite', 'stoppedRun', 'takenBackInRewrite']
  expect([...events].sort()).toEqual(expected)
})
