import type { WalOptions } from '../../src/core/types.js'
import { Random } from '../../src/testing/simulation/random.js'

/** One thing that is done with the log; what `a` and `b` mean depends on it. */
export interface Step {
  op: Op
  a: number
  b: number
  /** Waits for all that is under way behind it. */
  settles: boolean
}

const OPS = {
  append: 12,
  appendSync: 3,
  submit: 4,
  batch: 6,
  entries: 3,
  transaction: 3,
  stream: 3,
  transform: 1,
  sync: 2,
  rotate: 3,
  truncateAfter: 3,
  truncateBefore: 3,
  reset: 1,
  reopen: 2,
  closeUnderWay: 1,
  backup: 1,
  verify: 1,
  get: 5,
  getSync: 4,
  range: 4,
  many: 2,
  replay: 3,
  reverse: 2,
  heads: 1,
  compare: 3,
  tail: 2,
  marked: 1,
  readable: 2,
  observe: 2,
  consume: 3,
  pause: 3,
} as const
export type Op = keyof typeof OPS
const WEIGHTED = (Object.keys(OPS) as Op[]).flatMap(op => Array.from({ length: OPS[op] }, () => op))

/** What befalls the process from outside. */
export interface Fate {
  ending: 'finish' | 'kill'
  /** Milliseconds until it is killed. */
  afterMs: number
  stops: boolean
  descriptors: number | undefined
  fileBytes: number | undefined
  /** The whole disk, of all lives of the log. */
  diskBytes: number | undefined
}

/** What befalls the indexes beside the sealed segments while nobody has the log open. */
export type IndexDamage = 'none' | 'remove' | 'cut' | 'flip' | 'exchange' | 'blank'

/** One life of a log. */
export interface Program {
  options: WalOptions
  small: boolean
  /** Before it begins. */
  indexes: IndexDamage
  /** One entry in so many is as large as the largest things that a log reads and gathers at a time; 0: none is. */
  largeEvery: number
  steps: Step[]
  fate: Fate
}

/** What is the same in all lives of a log. */
export interface Given {
  format: 'binary' | 'ndjson'
  retains: boolean
  diskBytes: number | undefined
}

export function makeProgram(seed: number, { format, retains, diskBytes }: Given): Program {
  const random = new Random(seed)
  const one = <T>(...choices: readonly T[]): T => choices[random.below(choices.length)]!
  const options: WalOptions = {
    format,
    sync: one<NonNullable<WalOptions['sync']>>('always', 'always', { intervalMs: 20 }, 'never'),
    segmentMaxBytes: one(4096, 20_000, 200_000, 64 << 20),
    writerThread: random.below(4) === 0,
    io: one('auto', 'auto', 'buffered'),
    readCacheBytes: one(20_000, 1 << 20, 36 << 20),
    highWaterMark: one(10_000, 1 << 20),
    ...(random.below(3) === 0 && { rotation: { maxEntries: 3 + random.below(20) } }),
    ...(retains && { retention: { maxSegments: 2 + random.below(3) } }),
  }
  const steps = Array.from({ length: 10 + random.below(60) }, (): Step => {
    return {
      op: WEIGHTED[random.below(WEIGHTED.length)]!,
      a: random.below(1 << 20),
      b: random.below(1 << 20),
      settles: random.below(4) === 0,
    }
  })
  const fate: Fate = {
    ending: one('kill', 'kill', 'finish'),
    afterMs: random.below(400),
    stops: random.below(5) === 0,
    descriptors: random.below(8) === 0 ? 36 + random.below(10) : undefined,
    fileBytes: random.below(8) === 0 ? 60_000 + random.below(400_000) : undefined,
    diskBytes,
  }
  const small = random.below(2) === 0
  const indexes = one<IndexDamage>('none', 'none', 'none', 'remove', 'cut', 'flip', 'exchange', 'blank')
  return { options, small, indexes, largeEvery: random.below(8) === 0 ? 4 + random.below(20) : 0, steps, fate }
}

const LARGE = [256 << 10, 1 << 20, (1 << 20) + 8192, 4 << 20]

/** Around what a log of usual and of small sizes reads, gathers and keeps at a time; mostly small. */
export function sizeOf(a: number, largeEvery = 0): number {
  if (largeEvery > 0 && a % largeEvery === 0)
    return LARGE[a % LARGE.length]! - [0, 32, 48, 80, 4096][a % 5]! + ((a >> 4) % 3) - 1
  const boundaries = [512, 2048, 4096, 5120, 6144, 7168, 8192, 12_288, 65_536, 131_072, 262_144, 1 << 20]
  if (a % 3 !== 0) return a % 200
  const boundary = boundaries[a % (a % 5 === 0 ? boundaries.length : 8)]!
  return Math.max(0, boundary - [0, 32, 48, 80][a % 4]! + ((a >> 4) % 3) - 1) * (a % 11 === 0 ? 2 : 1)
}

/** Whether calls may fail for want of something. */
export function isTight({ fate }: Program): boolean {
  return fate.descriptors !== undefined || fate.fileBytes !== undefined || fate.diskBytes !== undefined
}
