import type { WalOptions } from '../../../src/common/types/opening.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/simulated.js'
import { Random } from '../../../src/extensions/testing/simulation/random.js'
import { Oracle } from '../../helpers/model/oracle.js'
import { Violation } from '../../helpers/model/violation.js'
import { checkFollower } from './check-follower.js'
import { seedRandomBytes } from './determinism.js'
import { asViolation, DIRECTORY, Harness } from './harness.js'
import { type Crash, type CrashPoint, formatPath } from './path.js'
import { POLICIES, type PolicyName, type Workload } from './workload.js'

export interface Scenario {
  workload: Workload
  policy: PolicyName
  seed: number
}

export interface Effort {
  /** Random outcomes to try for each power loss, in addition to losing all and none of the unsynced writes. */
  crashes: number
  /** After a recovery, crash again at one in this many operations. */
  nestedEvery: number
}

export interface Failure {
  workload: string
  policy: string
  seed: number
  path: string
  message: string
  stack: string
}

export interface Outcome {
  states: number
  failures: Failure[]
}

/** The disk after a crash, and the oracle for what it may contain. */
interface CrashImage {
  fs: SimulatedFileSystem
  oracle: Oracle
  path: readonly CrashPoint[]
}

const START_INDEX = 1
const MAX_DEPTH = 2
/** One bug usually shows in many states, so the first few are enough. */
const MAX_FAILURES = 5

/**
 * Runs a workload once and takes several crash images at every modifying file operation. Each image is recovered,
 * checked against the oracle, written to and crashed again, including during recovery.
 */
export class Explorer {
  readonly #scenario: Scenario
  readonly #effort: Effort
  readonly #only: readonly CrashPoint[] | undefined
  readonly #trace: ((line: string) => void) | undefined
  readonly #options: (harness: Harness) => WalOptions
  readonly #outcome: Outcome = { states: 0, failures: [] }

  /** `only` restricts the exploration to one sequence of crashes. */
  constructor(scenario: Scenario, effort: Effort, only?: readonly CrashPoint[], trace?: (line: string) => void) {
    this.#scenario = scenario
    this.#effort = effort
    this.#only = only
    this.#trace = trace
    const { workload, policy } = scenario
    const { startIndex = START_INDEX } = workload
    this.#options = harness => ({ ...workload.options?.(harness), startIndex, ...POLICIES[policy] })
  }

  async explore(): Promise<Outcome> {
    const restore = seedRandomBytes(this.#scenario.seed)
    try {
      const { workload, seed } = this.#scenario
      const oracle = new Oracle(
        { firstIndex: workload.startIndex ?? START_INDEX, entries: [] },
        workload.headMayAdvance,
      )
      await this.#runAndCrash({ fs: new SimulatedFileSystem({ seed }), oracle, path: [] }, harness =>
        workload.run(harness),
      )
    } finally {
      restore()
    }
    return this.#outcome
  }

  /** Runs `run` on an image, then explores the crash images taken during it. */
  async #runAndCrash(image: CrashImage, run: (harness: Harness) => Promise<void>): Promise<void> {
    const depth = image.path.length
    const seed = mix(this.#scenario.seed, formatPath(image.path))
    const choice = new Random(seed + 2)
    const images: CrashImage[] = []
    const takeImages = (harness: Harness) => {
      harness.observe()
      for (const crash of this.#crashesAt(depth, harness.steps, choice))
        images.push(takeImage(harness, image.path, crash))
    }
    const { fs, oracle } = image
    const config = {
      fs,
      oracle,
      options: this.#options,
      seed,
      onStep: takeImages,
      slow: depth === 0,
      trace: this.#trace,
    }
    const harness = new Harness(config)
    try {
      await run(harness)
      harness.steps++
      harness.observe()
      for (const crash of this.#finalCrashes(depth, harness.steps, choice))
        images.push(takeImage(harness, image.path, crash))
    } catch (error) {
      this.#recordFailure(error, image.path)
    }
    // Release each image before the next, or every GC cycle would traverse thousands of them.
    for (let next = images.shift(); next !== undefined; next = images.shift()) {
      if (this.#outcome.failures.length >= MAX_FAILURES) return
      this.#outcome.states++
      this.#trace?.(`---- ${formatPath(next.path)}`)
      await this.#runAndCrash(next, harness => recoverAndContinue(harness, next.path))
    }
  }

  /** Selects the crashes to try at a step. `depth` is the number of earlier crashes. */
  #crashesAt(depth: number, step: number, choice: Random): Crash[] {
    if (this.#only !== undefined) return this.#wanted(depth, step)
    if (depth === 0) return this.#allCrashes(choice)
    if (depth >= MAX_DEPTH || choice.below(this.#effort.nestedEvery) > 0) return []
    return [randomCrash(choice)]
  }

  /** Selects the crashes to try after the last step, when all calls have settled. */
  #finalCrashes(depth: number, step: number, choice: Random): Crash[] {
    if (this.#only !== undefined) return this.#wanted(depth, step)
    if (depth === 0) return this.#allCrashes(choice)
    return depth < MAX_DEPTH ? [randomCrash(choice)] : []
  }

  #allCrashes(choice: Random): Crash[] {
    const seeds = Array.from({ length: this.#effort.crashes }, () => choice.below(1e6) + 2)
    const kinds: Crash[] = [0, 1, ...seeds].map(seed => ({ kind: 'power', seed }))
    return [...kinds, { kind: 'kill', seed: choice.below(1e6) }, { kind: 'writeback', seed: choice.below(1e6) }]
  }

  #wanted(depth: number, step: number): Crash[] {
    const point = this.#only![depth]
    return point?.step === step ? [point.crash] : []
  }

  #recordFailure(error: unknown, path: readonly CrashPoint[]): void {
    if (!(error instanceof Violation)) throw error
    const { workload, policy, seed } = this.#scenario
    const { message, stack = '' } = error
    this.#outcome.failures.push({ workload: workload.name, policy, seed, path: formatPath(path), message, stack })
  }
}

/** Recovers a crash image, checks it and applies a few random operations. */
async function recoverAndContinue(harness: Harness, path: readonly CrashPoint[]): Promise<void> {
  const { crash } = path.at(-1)!
  if (crash.kind === 'writeback') await loseWriteBack(harness.fs, crash.seed)
  // The next fsync reports a pending writeback error, unless a power loss cleared it first.
  const kinds = path.map(point => point.crash.kind)
  await harness.open({ mayFail: kinds.lastIndexOf('writeback') > kinds.lastIndexOf('power') })
  await checkFollower(harness).catch(error => {
    if (!harness.mayFail) throw asViolation(error, 'following')
  })
  if (path.length === MAX_DEPTH) return
  harness.append()
  await harness.yieldTurns(harness.random.below(3))
  for (const action of randomActions(harness.random)) if (harness.wal.status === 'open') await action(harness)
  await harness.settle()
}

type Action = (harness: Harness) => void | Promise<void>

const ACTIONS: readonly Action[] = [
  harness => harness.append(2),
  harness => harness.batch(2),
  harness => harness.transaction(2),
  harness => harness.keyedBatch(2, 'main'),
  harness => harness.rotate(),
  async harness => {
    harness.keyedBatch(1, undefined, 0)
    await harness.settle()
    harness.compact()
  },
  harness => harness.truncateAfter(harness.last - harness.random.below(Math.min(3, harness.last - harness.first + 2))),
  harness =>
    harness.truncateBefore(harness.first + harness.random.below(Math.min(4, harness.last - harness.first + 2))),
  harness => harness.reset(harness.last + 3),
  harness => harness.advanceClock(60),
  harness => harness.settle(),
  async harness => {
    await harness.close()
    await harness.open()
  },
]

function randomActions(random: Random): Action[] {
  return Array.from({ length: random.below(4) }, () => ACTIONS[random.below(ACTIONS.length)]!)
}

function takeImage(harness: Harness, path: readonly CrashPoint[], crash: Crash): CrashImage {
  const { fs, oracle, steps: step } = harness
  const next = [...path, { step, crash }]
  if (crash.kind === 'power') return { fs: fs.crashImage(crash), oracle: oracle.afterPowerLoss(), path: next }
  return { fs: fs.killImage(crash), oracle: oracle.afterKill(), path: next }
}

/** Fails the writeback of all dirty pages: reads still return them, but they are not on disk. */
async function loseWriteBack(fs: SimulatedFileSystem, seed: number): Promise<void> {
  const reported = seed % 2 === 0 ? 'nobody' : 'next-sync'
  const lose = async (path: string): Promise<void> => {
    const kind = (await fs.stat(path))?.kind
    if (kind === 'file') fs.failWriteBack(path, { reported })
    if (kind === 'directory') for (const name of await fs.list(path)) await lose(`${path}/${name}`)
  }
  await lose(DIRECTORY)
}

function randomCrash(choice: Random): Crash {
  const kind = (['power', 'power', 'power', 'power', 'kill', 'writeback'] as const)[choice.below(6)]!
  return { kind, seed: choice.below(3) === 0 ? choice.below(2) : choice.below(1e6) }
}

/** Derives a deterministic seed for each crash path. */
function mix(seed: number, text: string): number {
  let hash = seed | 0
  for (let i = 0; i < text.length; i++) hash = Math.imul(hash ^ text.charCodeAt(i), 0x01000193)
  return hash >>> 0
}
