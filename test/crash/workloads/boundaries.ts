import { SMALL } from '../../helpers/tuning.js'
import type { Scene } from '../scene.js'
import type { Workload } from '../workload.js'

/** What the sizes inside a small log make a difference at. */
const BOUNDARIES = [
  ...[
    SMALL.scratchBytes,
    SMALL.wantedChunkBytes,
    SMALL.smallWindowBytes,
    SMALL.liveWindowBytes,
    SMALL.smallCommitBytes,
  ],
  ...[SMALL.openingScanBytes, SMALL.stageBytes, SMALL.windowBytes, SMALL.commitMaxBytes],
].map(Number)
/** Of the frames around an entry's data and a commit: the sum is what meets the boundary. */
const FRAMES = [0, 32, 48, 80]

/** A size at a boundary, one below, one above, twice or, now and then, ten times that. */
function sizeNear({ random }: Scene): number {
  const boundary = BOUNDARIES[random.below(BOUNDARIES.length)]! - FRAMES[random.below(FRAMES.length)]!
  const kind = random.below(12)
  if (kind === 0) return 10 * Math.min(boundary, 4000)
  return kind < 3 ? 2 * boundary : boundary + random.below(3) - 1
}

/** Entries, batches and commits as large as what is read, gathered, kept and handed out at a time, with readers beside them. */
export const boundaries: Workload = {
  name: 'boundaries',
  options: () => ({ segmentMaxBytes: 50_000 }),
  async run(scene: Scene): Promise<void> {
    await scene.open()
    scene.tail()
    for (let round = 0; round < 3; round++) {
      scene.append(1, sizeNear(scene))
      scene.append(2)
      await scene.stir(scene.random.below(3))
      scene.batch(2 + scene.random.below(3), Math.ceil(sizeNear(scene) / 3))
      scene.append(1, sizeNear(scene))
      if (round === 1) await scene.process()
      await scene.settle()
    }
    await scene.readAll()
  },
}
