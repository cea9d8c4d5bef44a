// What happens while the call is in progress. The state ends afterward, if it can.
import { anySync, directorySync, type Filter, otherSync, segmentSync, segmentWrite } from '../../helpers/disks/disk.js'
import type { Scene } from './scene.js'
import type { State } from './states.js'

export interface Sequel {
  /** The statuses in which this makes a difference. */
  statuses: State['status'][]
  /** CI tries this with every call in every state. */
  isEssential?: true
  /** The first such operation fails. That can be the one which the state holds. */
  fails?: Filter
  /** Runs in the same tick as the call. */
  act?(scene: Scene): unknown
}

const WORKING: State['status'][] = ['open', 'paused']
const WRITING: State['status'][] = [...WORKING, 'closing']

const fillDisk = ({ disk }: Scene) => disk.fill({ refusesWrites: true })

export const SEQUELS: Record<string, Sequel> = {
  'the state ends': { statuses: [...WRITING, 'failed', 'closed'] },
  'a write fails': { statuses: WRITING, fails: segmentWrite },
  'the fsync of a segment fails': { statuses: WRITING, isEssential: true, fails: segmentSync },
  'the fsync of a directory fails': { statuses: WORKING, fails: directorySync },
  'the fsync of another file fails': { statuses: WRITING, fails: otherSync },
  'the disk fills': { statuses: ['open', 'closing'], act: fillDisk },
  'the log rotates': { statuses: ['open'], act: scene => void [scene.rotate(), scene.send()] },
  'the head is truncated': { statuses: WORKING, act: scene => void scene.truncateBefore(10) },
  'the tail is replaced': {
    statuses: ['open'],
    act: scene => void scene.truncateAfter(8).then(() => [scene.send({ key: 'b' }), scene.send(), scene.send()]),
  },
  'the log is closed at once': {
    statuses: [...WORKING, 'failed'],
    isEssential: true,
    act: scene => void [scene.close(), scene.closeFollower()],
  },
  'the log is closed during the next fsync': {
    statuses: [...WORKING, 'failed'],
    async act(scene) {
      scene.disk.hold(anySync)
      await scene.disk.idle()
      void scene.close()
    },
  },
  'the log is closed and an fsync fails': {
    statuses: WORKING,
    isEssential: true,
    fails: segmentSync,
    act: scene => void scene.close(),
  },
  'the log is closed and the disk fills': { statuses: ['open'], act: scene => void [fillDisk(scene), scene.close()] },
}
