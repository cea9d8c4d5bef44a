/* How much more of its volume a log will take. A bounded log that cannot save a view pauses until someone frees space. */
import { readdir, stat } from 'node:fs/promises'
import { join } from 'node:path'
import { DEFAULT_RESERVE_BYTES } from '../../common/options.js'
import { ignoreMissing } from '../../file-system/errno.js'
import { nodeFileSystem } from '../../file-system/node.js'
import { classifyNames, RESERVE_NAMES } from '../../segments/model/name.js'
import { KEPT_SNAPSHOTS, listSnapshots, listViews } from '../../segments/snapshots/snapshot-folder.js'

const STAT_BLOCK_BYTES = 512

/** Bytes that are not on the disk yet, by what they are for. */
export interface Growth {
  segments: number
  reserve: number
  snapshots: number
}

/** A log does not store its options, so the caller gives `retention.maxBytes`, and the reserve has its default size. */
export async function expectedGrowth(directory: string, maxBytes: number): Promise<Growth> {
  const { segments, indexes } = classifyNames(await readdir(directory))
  const bytesOf = async (names: string[]) => sum(await sizesOf(names.map(name => join(directory, name))))
  return {
    segments: Math.max(0, maxBytes - (await bytesOf([...segments.map(({ name }) => name), ...indexes]))),
    reserve: Math.max(0, DEFAULT_RESERVE_BYTES - (await bytesOf(RESERVE_NAMES))),
    snapshots: await snapshotGrowth(directory),
  }
}

/** Assumes that no state outgrows its largest snapshot. */
async function snapshotGrowth(directory: string): Promise<number> {
  let growth = 0
  for (const view of await listViews(nodeFileSystem, directory)) {
    const snapshots = await listSnapshots(nodeFileSystem, directory, view)
    const sizes = await sizesOf(snapshots.map(({ path }) => path))
    // A view deletes its oldest snapshot only after it has written the next one.
    const peakCount = Math.max(KEPT_SNAPSHOTS, sizes.length) + 1
    growth += peakCount * Math.max(0, ...sizes) - sum(sizes)
  }
  return growth
}

async function sizesOf(paths: readonly string[]): Promise<number[]> {
  const sizes: number[] = []
  for (const path of paths) {
    // A running writer can delete a file after the listing.
    const stats = await stat(path).catch(ignoreMissing)
    // A file takes whole blocks. Counting less would fail a volume that had passed, once its log has filled.
    if (stats !== undefined) sizes.push(Math.max(stats.size, stats.blocks * STAT_BLOCK_BYTES))
  }
  return sizes
}

const sum = (numbers: readonly number[]) => numbers.reduce((total, number) => total + number, 0)
