/*
 * The snapshots of views, from `<log>/snapshots/<view>/`.
 *
 * A restore point names one snapshot per view. Its parts are stored before that point, outside the sequence of objects, and
 * count only through it. So a crash or a fenced shipper leaves only parts that nothing names.
 *
 * Invariant: a complete point needs no snapshot from below its `base`. So pruning and refreshes treat them like segments.
 */
import { createHash } from 'node:crypto'
import type { Epoch } from '../../codec/record/format.js'
import type { Position } from '../../core/backend.js'
import { lossAt, originIndex } from '../../core/position.js'
import { type Archive, pad } from './archive.js'
import { CorruptObject, decodeHeader, type RestorePoint, type SnapshotRef } from './object.js'
import { type Plan, planFullHistory, survivingIndex, truncatePlan } from './plan.js'
import { StoreError } from './store.js'

/** Both in a log's directory and in an archive. */
export const SNAPSHOTS_PREFIX = 'snapshots/'

export function partName({ sequence, id }: Pick<SnapshotRef, 'sequence' | 'id'>, part: number): string {
  return `${SNAPSHOTS_PREFIX}${pad(sequence)}-${id}-${part}`
}

export async function partsBelow(archive: Archive, sequence: number) {
  const listed = sequence > 1 ? await archive.client.list(SNAPSHOTS_PREFIX) : []
  return listed.filter(({ name }) => Number(/^snapshots\/(\d{16})-[0-9a-f]{16}-\d+$/.exec(name)?.[1]) < sequence)
}

/** `epochs` are only the newest ones. Of an older epoch, they show only whether it was truncated. */
export function isInHistory(position: Position, epochs: readonly Epoch[]): boolean {
  const { index, epochCounter: counter } = position
  return counter < epochs[0]!.counter ? index <= survivingIndex({ counter }, epochs) : !lossAt(position, epochs)
}

export async function hasAllParts(archive: Archive, snapshot: SnapshotRef): Promise<boolean> {
  for (const part of snapshot.parts.keys())
    if ((await archive.client.getPrefix(partName(snapshot, part), 1)) === undefined) return false
  return true
}

/** Resolves to undefined if a part is missing, corrupt or refused. */
export async function readParts(archive: Archive, snapshot: SnapshotRef): Promise<Buffer[] | undefined> {
  const hash = createHash('sha256')
  const parts: Buffer[] = []
  try {
    for (const [part, size] of snapshot.parts.entries()) {
      const stored = await archive.client.get(partName(snapshot, part), size)
      if (stored === undefined) return undefined
      parts.push(await archive.codec.decodePayload(stored, decodeHeader(stored)))
      hash.update(parts[part]!)
    }
  } catch (error) {
    if (!(error instanceof CorruptObject || (error instanceof StoreError && error.kind === 'refused'))) throw error
  }
  return hash.digest('hex') === snapshot.sha256 ? parts : undefined
}

/**
 * Finds the snapshot that each view continues from, if there is one. A state between two points can precede the snapshot of
 * the later one. It then gets an older snapshot, and the returned plan begins early enough for that.
 */
export async function planSnapshots(archive: Archive, selected: Plan) {
  let plan = selected
  const snapshots = new Map<string, SnapshotRef | undefined>()
  for (const [view] of plan.point.snapshots ?? []) {
    const snapshot = await findSnapshot(archive, plan, view)
    const next = (snapshot?.position.index ?? Infinity) + 1
    if (next < plan.firstIndex) plan = (await beginAt(archive, plan, next)) ?? plan
    snapshots.set(view, next < plan.firstIndex ? undefined : snapshot)
  }
  return { plan, snapshots }
}

/** Whether the plan has every entry that the view has counted after `snapshot`, or since the log began. */
export function canReplay({ point, segments, firstIndex }: Plan, snapshot: SnapshotRef | undefined): boolean {
  if (snapshot === undefined && firstIndex > originIndex(point.epochs)) return false
  if (snapshot !== undefined && snapshot.erasures === point.erasures) return true
  const later = segments
    .flatMap(({ extents }) => extents)
    .filter(({ end }) => end.lastIndex > (snapshot?.position.index ?? 0))
  return later.every(({ stubsBefore }) => stubsBefore === undefined)
}

async function findSnapshot(archive: Archive, plan: Plan, view: string): Promise<SnapshotRef | undefined> {
  for (let point: RestorePoint | undefined = plan.point; point !== undefined; ) {
    const snapshot: SnapshotRef | null | undefined = new Map(point.snapshots).get(view)
    if (!snapshot) break
    if (snapshot.position.index <= plan.lastIndex && isInHistory(snapshot.position, plan.point.epochs)) return snapshot
    point = await archive.findPoint(Math.min(snapshot.sequence, point.sequence - 1), 'backward')
  }
  return undefined
}

/** Resolves to undefined unless the archive has every entry from `firstIndex` on. */
async function beginAt(archive: Archive, { point, lastIndex }: Plan, firstIndex: number): Promise<Plan | undefined> {
  const full = await planFullHistory(archive, point, lastIndex)
  const segments = full.segments.filter(planned => planned.lastIndex >= firstIndex)
  const missing = full.missing.filter(range => range.lastIndex >= segments[0]!.segment.lowestIndex)
  const plan = truncatePlan({ ...full, firstIndex, segments, missing }, lastIndex)
  return full.firstIndex <= firstIndex && plan.missing.length === 0 ? plan : undefined
}
