import type { WalOptions } from '../../../src/common/types/opening.js'
import { Random } from '../../../src/extensions/testing/simulation/random.js'

const WEIGHTS = {
  append: 12,
  burst: 3,
  submit: 4,
  batch: 4,
  entries: 5,
  transaction: 3,
  writable: 2,
  transform: 1,
  producerStream: 4,
  wrongIndex: 1,
  wrongVersion: 3,
  duplicate: 3,
  emptyBatch: 4,
  deleteProducer: 2,
  readKey: 5,
  tailKey: 3,
  version: 3,
  sync: 4,
  wait: 2,
  rotate: 3,
  truncateAfter: 5,
  truncateBefore: 5,
  reset: 1,
  reopen: 3,
  diskFull: 3,
  crash: 2,
  compact: 5,
  erase: 2,
  backup: 1,
  copy: 1,
  verify: 1,
  compare: 2,
  get: 4,
  getSync: 3,
  getRange: 3,
  getMany: 2,
  replay: 3,
  reverse: 2,
  filter: 1,
  tail: 3,
  readable: 2,
  observe: 1,
  readers: 8,
  followerReaders: 3,
  idleReplay: 2,
  newConsumer: 2,
  consume: 3,
  retryLoop: 2,
  startDuringTruncation: 5,
  yield: 8,
} as const
export type Op = keyof typeof WEIGHTS
const OPS = (Object.keys(WEIGHTS) as Op[]).flatMap(op => Array<Op>(WEIGHTS[op]).fill(op))

/** The runner derives the arguments from `a` and `b`, so a program stays valid when steps are removed. */
export interface Step {
  op: Op
  a: number
  b: number
  /** Waits for all pending calls after this step. Otherwise the next step overlaps with them. */
  settle: boolean
}

/** What the `kill` backend does to the process that runs a program. */
export interface ProcessFaults {
  killAfterMs: number | undefined
  /** Sends SIGSTOP and, later, SIGCONT. */
  suspend: boolean
  maxDescriptors: number | undefined
  maxFileBytes: number | undefined
  /** Applied to the index files before the process starts. */
  cacheCorruption: 'none' | 'remove' | 'truncate' | 'flip' | 'swap' | 'zero'
}

/** Everything that happens to a log between opening it with one set of options and the final close or kill. */
export interface Program {
  /** Part of every payload, to make payloads unique across the programs of a log. */
  id: number
  options: WalOptions
  smallBuffers: boolean
  /** About one in this many entries is 64 KiB to 4 MiB. 0 disables them. */
  largeEvery: number
  /** Enables the `diskFull` steps. Most programs do not, because ENOSPC makes the checks less strict. */
  fillsDisk: boolean
  usesKeys: boolean
  /** With `usesKeys`: some entries have a `firstVersion`. */
  deletesKeys: boolean
  usesProducers: boolean
  faults: ProcessFaults
  steps: Step[]
}

/** Generates the programs that run, one after another, on one log. */
export function generatePrograms(seed: number): Program[] {
  const random = new Random(seed)
  const pick = <T>(...choices: readonly T[]): T => choices[random.below(choices.length)]!
  const format = pick<'binary' | 'ndjson'>('binary', 'binary', 'ndjson')
  const hasRetention = random.chance(0.35)
  return Array.from({ length: 1 + random.below(3) }, (_, id) => ({
    id,
    options: {
      format,
      sync: pick<NonNullable<WalOptions['sync']>>('always', 'always', { intervalMs: 5 }, 'never'),
      segmentMaxBytes: pick(4096, 20_000, 200_000, 64 << 20),
      compression: (seed + id) % 3 === 0 ? 'gzip' : 'none',
      readCacheBytes: pick(20_000, 1 << 20, 36 << 20),
      highWaterMark: pick(10_000, 1 << 20),
      ...(random.chance(hasRetention ? 0.8 : 0.3) && { rotation: { maxEntries: 3 + random.below(pick(3, 20)) } }),
      ...(hasRetention && { retention: { maxSegments: 1 + random.below(4), holdForConsumers: random.chance(0.5) } }),
    },
    smallBuffers: random.chance(0.5),
    largeEvery: random.chance(0.02) ? 11 + 2 * random.below(10) : 0,
    fillsDisk: random.chance(0.2),
    usesKeys: random.chance(0.6),
    deletesKeys: (seed + id) % 2 === 0,
    usesProducers: random.chance(0.6),
    faults: {
      killAfterMs: random.chance(0.7) ? random.below(300) : undefined,
      suspend: random.chance(0.2),
      maxDescriptors: random.chance(0.12) ? 36 + random.below(10) : undefined,
      maxFileBytes: random.chance(0.12) ? 60_000 + random.below(400_000) : undefined,
      cacheCorruption: pick('none', 'none', 'none', 'remove', 'truncate', 'flip', 'swap', 'zero'),
    },
    steps: Array.from({ length: 10 + random.below(60) }, () => ({
      op: pick(...OPS),
      a: random.below(1 << 20),
      b: random.below(1 << 20),
      settle: random.chance(0.2),
    })),
  }))
}

/** Removes steps for as long as `fails` stays true. Failures depend on timing, so the result may not be minimal. */
export async function shrink(
  programs: Program[],
  fails: (programs: Program[]) => Promise<boolean>,
  timeoutMs: number,
): Promise<Program[]> {
  const deadline = Date.now() + timeoutMs
  let best = programs
  for (const size of [128, 16, 4, 1]) {
    for (const i of programs.keys()) {
      for (let end = best[i]!.steps.length; end > 0 && Date.now() < deadline; end -= size) {
        const steps = best[i]!.steps.filter((_, at) => at < end - size || at >= end)
        const candidate = best.with(i, { ...best[i]!, steps })
        if (await fails(candidate)) best = candidate
      }
    }
  }
  return best
}
