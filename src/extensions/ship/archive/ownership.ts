/*
 * Fencing
 *
 * Objects are created with putIfAbsent() under consecutive sequence numbers. A shipper sends number n + 1 only after
 * n is stored, and stops for good if that name holds anything but its own bytes.
 *
 * Every shipper start, takeover or not, first writes a claim:
 *
 * 1. Read the newest object, n. Its header names the owner and the generation.
 * 2. Check that this log is the owner, or that it may take over and has every entry of the newest restore point.
 * 3. Create object n + 1 as a claim. If the name is in use, repeat from step 1.
 * 4. List the archive. After a long pause, n + 1 may have been written, compacted or pruned, and deleted, so that step
 *    3 succeeded on a reused name. Readers ignore such a claim because a compacted object or prune marker covers its
 *    number. Repeat from step 1.
 *
 * Invariant: claims are never deleted. A claim occupies the only name that the previous shipper can write next, so
 * that shipper stays fenced however late it returns. SlateDB fences its write-ahead log writers in a similar way.
 *
 * Step 3 succeeds only if nothing was uploaded after the object that step 2 checked, so a takeover cannot discard an
 * entry that was reported as shipped. A rollback skips the check of the entries. So does a promotion, which
 * downloads them after the claim.
 *
 * The delayed requests of a fenced shipper are harmless. A new upload conflicts with the claim. A duplicate of an old
 * upload, or a compacted object, has the content that its sequence numbers already have. A DELETE targets an object
 * that is already compacted or pruned, and such an object is never needed again (see prune.ts).
 *
 * A crash before step 3 changes nothing. A crash after it leaves the previous shipper fenced and the archive owned by
 * this log, which restarts without another takeover. Until its first restore point is stored, a restore returns the
 * last state of the previous owner.
 *
 * An outdated copy from `cp -r` passes for the owner if it has been written to, has started 100 further epochs without a
 * shipper, and has deleted its old segments.
 *
 * A replaced owner can take the archive back, which starts a new generation. Its earlier shippers stay fenced,
 * because a claim fences by its name and not by its owner. It can never roll back: an option that was left in its
 * configuration would discard its successor's entries at a reboot.
 *
 * Every header names the owner that its generation replaced, and the next takeover copies that id to a `replaced/` marker
 * before its claim. One GET therefore answers whether a log was ever replaced, and a takeover that fails leaves only a
 * marker that was already true.
 */
import type { Manifest } from '../../../codec/metadata/manifest.js'
import { WalError } from '../../../common/errors.js'
import { probeConditionalWrites } from '../stores/probe.js'
import { type Archive, type EntryRange, objectName, objectRef } from './archive.js'
import {
  encodeClaim,
  HEADER_BYTES,
  isRestorable,
  type ObjectInfo,
  type RestorePoint,
  tryDecodeHeader,
} from './object.js'

export interface Claimant {
  logId: string
  ownerId: string
  /** Random for each shipper. A promotion has no shipper and repeats `ownerId`, which identifies its claim. */
  shipperId: string
  firstIndex: number
  takeOver: boolean
  /** Whether the log has never had an entry, as after a service has started on an empty disk. */
  isNew?: boolean
  /** When the shipper started, in Unix milliseconds, if it is closing by now. */
  startTimeIfClosing?(): number | undefined
  /**
   * Whether the log continues from a point shipped under its owner id, or undefined if it has deleted the evidence. A
   * file-level copy shares the id but may not continue.
   */
  continues(point: RestorePoint): Promise<boolean | undefined>
  /** The entries of a point that the log lacks. Undefined for a rollback or promotion, which accept any point. */
  lacks: ((point: RestorePoint) => Promise<EntryRange | undefined>) | undefined
}

const REPLACED_PREFIX = 'replaced/'
const ROLLBACK = "add 'rollback: true' to 'takeOver', or --rollback to --take-over"
/** A claim cannot skip numbers, so it never overtakes a shipper that uploads more than once per round trip. */
const MAX_CLAIM_ATTEMPTS = 256

/** Identifies a copy of a log as an archive's owner. Every backup and restore has a new copy id, and the original has none. */
export function ownerIdOf({ copyId, logId }: Manifest): string {
  return copyId ?? logId
}

/** Fences every earlier shipper and returns the header of the new claim. */
export async function claimArchive(archive: Archive, claimant: Claimant): Promise<ObjectInfo> {
  const { client } = archive
  let attempts = 0
  const countAttempt = () => {
    if (++attempts <= MAX_CLAIM_ATTEMPTS) return
    const message = `Cannot claim the archive ${archive.name}: another shipper uploaded first in each of ${MAX_CLAIM_ATTEMPTS} attempts. Stop that shipper or revoke its credentials, then try again.`
    throw new WalError('WAL_TIMEOUT', message)
  }

  await archive.refresh()
  if (archive.objects.length === 0 && !client.store.isExclusive) await probeConditionalWrites(client)

  for (;;) {
    const prepared = await archive.withRetry(() => prepareClaim(archive, claimant))
    const { claim, isStored } = await storeClaim(archive, prepared, claimant, countAttempt)
    const name = objectName(claim.last)

    // A stored claim counts only if a listing shows it as the newest object.
    if (isStored) {
      await archive.refresh()
      if (archive.lastSequence < claim.last) archive.add(objectRef(claim.last, claim.last, HEADER_BYTES))
      if (archive.find(claim.last)?.name !== name) continue
      if (archive.lastSequence > claim.last) throw fencedError(archive)
      return claim
    }

    // The name was taken, so the next attempt must find the object that has it.
    await archive.refresh()
    if (archive.lastSequence < claim.last) {
      const message = `The store ${archive.name} rejects the creation of ${name} but does not return it. If the bucket is versioned, remove the delete marker.`
      throw new WalError('WAL_IO', message)
    }
  }
}

/**
 * Step 3. While a rollback or promotion conflicts with uploads of the owner that it replaces, the result of step 2 still
 * applies, so it moves on to the next number. That takes one round trip and an upload takes two, so it overtakes a busy
 * shipper with similar latency. Any other claimant must check the new upload first.
 */
async function storeClaim(
  { client }: Archive,
  first: ObjectInfo,
  { lacks }: Claimant,
  countAttempt: () => void,
): Promise<{ claim: ObjectInfo; isStored: boolean }> {
  for (let claim = first; ; ) {
    countAttempt()
    const name = objectName(claim.last)
    const bytes = encodeClaim(claim)
    const read = () => client.getPrefix(name, HEADER_BYTES)
    const [result, prefetched] = await Promise.all([client.put(name, bytes), claim === first ? undefined : read()])
    const stored = result === 'created' ? bytes : (prefetched ?? (await read()))
    if (stored?.equals(bytes)) return { claim, isStored: true }
    if (lacks !== undefined) return { claim, isStored: false }
    const header = tryDecodeHeader(stored)
    if (header?.ownerId !== claim.replacedId || header.generation !== claim.generation - 1)
      return { claim, isStored: false }
    const { time, lastIndex } = header
    claim = { ...claim, first: claim.last + 1, last: claim.last + 1, time, firstIndex: lastIndex + 1, lastIndex }
  }
}

async function prepareClaim(archive: Archive, claimant: Claimant): Promise<ObjectInfo> {
  const { logId, ownerId, shipperId, firstIndex } = claimant
  const sequence = archive.lastSequence + 1
  const own = { logId, ownerId, shipperId, first: sequence, last: sequence }
  const newest = archive.objects.at(-1)
  if (newest === undefined)
    return {
      ...own,
      replacedId: '0'.repeat(32),
      generation: 1,
      time: 0,
      firstIndex,
      lastIndex: firstIndex - 1,
      originIndex: firstIndex,
    }
  if (!archive.isReadable(newest)) throw archive.corruptionError(archive.holes().at(-1)!)
  const { header } = await archive.read(newest)
  if (header.logId !== logId) {
    const advice =
      claimant.isNew && header.lastIndex > 0
        ? `This log is new, and the archive has entries up to ${header.lastIndex}. If the archived log is lost and this one was to replace it, stop the service, move the new log's directory aside, and restore into its place with "walrus-wal restore --promote". That fences the archived log, so if it is still in use, give this log a separate prefix or directory instead. See walrus-wal/docs/operations/backup.md#archive-and-restore`
        : 'Use a separate prefix or directory for each log.'
    const message = `The archive ${archive.name} belongs to log ${header.logId}, not ${logId}. ${advice}`
    throw new WalError('WAL_MISMATCH', message)
  }
  // Read in any case, so that a wrong encryption key fails before the owner is fenced.
  const point = await archive.ownersPoint(header)
  const claim = { ...header, ...own, firstIndex: header.lastIndex + 1 }
  if (header.ownerId === ownerId) {
    assertNoSuccessor(archive, claimant, header, point)
    // A log that once had the point may have truncated and deleted its segment since.
    if (point === undefined || ((await claimant.continues(point)) ?? (await ownerHadPoint(archive, header, point))))
      return claim
    // This log has claimed the archive but shipped nothing yet. It may be a rollback that was interrupted.
    if (point.generation !== header.generation) return assertNothingLost(archive, claimant, point).then(() => claim)
  }

  const wasReplaced =
    header.replacedId === ownerId || (await archive.client.get(REPLACED_PREFIX + ownerId)) !== undefined
  if (wasReplaced && !(claimant.takeOver && claimant.lacks)) {
    const message = `This log was replaced as the owner of the archive ${archive.name} (now generation ${header.generation}). Stop writing to this log, and keep it: it may have entries that were never shipped. Only if the new owner is no longer in use, take the archive back with 'takeOver: true' or --take-over. A replaced owner cannot use rollback.`
    throw new WalError('WAL_FENCED', message)
  }
  if (!claimant.takeOver) {
    const message = `Another copy of this log owns the archive ${archive.name} (generation ${header.generation}, last index ${header.lastIndex}). If this is a drill or a test, do not ship, or use a different archive. Only to replace the owner, which stops it, restore with 'promote: true' or --promote, or pass 'takeOver: true' or --take-over.`
    throw new WalError('WAL_FENCED', message)
  }
  const rollback = wasReplaced
    ? 'continue from a backup of this log, because a replaced owner cannot roll back'
    : ROLLBACK
  await assertNothingLost(archive, claimant, await archive.findPoint(header.last, 'backward', isRestorable), rollback)
  if (header.generation > 1) await archive.client.put(REPLACED_PREFIX + header.replacedId, Buffer.from('\n'))
  return { ...claim, generation: header.generation + 1, replacedId: header.ownerId }
}

function isPromotion({ shipperId, ownerId }: ObjectInfo): boolean {
  return shipperId === ownerId
}

/** Whether the owner that `newest` names has shipped the archive's newest point itself, or was promoted from it. */
export async function ownerHadPoint(archive: Archive, newest: ObjectInfo, point: RestorePoint): Promise<boolean> {
  if (point.generation === newest.generation) return true
  // A lost object may hold a later point.
  if (archive.holes(point.sequence + 1).length > 0) return false
  for (const object of archive.range(point.sequence + 1, newest.last)) {
    const { header } = await archive.read(object)
    if (header.generation === newest.generation) return isPromotion(header)
  }
  return false
}

/**
 * An outage can delay a claim until the shipper is closing and its successor has started, perhaps in another process.
 * So a closing shipper claims only an archive that ends in something that no successor can have written: a restore
 * point from before its own start, the claim of a promotion, or its own claim.
 */
function assertNoSuccessor(
  { name }: Archive,
  claimant: Claimant,
  newest: ObjectInfo,
  point: RestorePoint | undefined,
): void {
  const startTime = claimant.startTimeIfClosing?.()
  if (startTime === undefined || isPromotion(newest) || newest.shipperId === claimant.shipperId) return
  if (point?.sequence === newest.last && point.time < startTime) return
  const message = `The shipper was closed before it could reach the archive ${name}, which another shipper of this log may be using by now. That shipper, or the next one, uploads the remaining entries.`
  throw new WalError('WAL_CLOSED', message)
}

async function assertNothingLost(
  archive: Archive,
  { lacks }: Claimant,
  point: RestorePoint | undefined,
  rollback = ROLLBACK,
): Promise<void> {
  if (lacks === undefined) return
  const [hole] = archive.holes((point?.sequence ?? 0) + 1)
  if (hole !== undefined) {
    const message = `${archive.describe(hole)} It may hold entries that this log lacks. Put back a copy of the object. To discard it, ${rollback}.`
    throw new WalError('WAL_CORRUPT', message, { kind: hole.kind, segment: hole.name })
  }
  const range = point && (await lacks(point))
  if (range === undefined) return
  const message = `Cannot take over the archive ${archive.name}: it has entries ${range.firstIndex} to ${range.lastIndex}, which this log lacks. To keep them, restore to a new directory with 'promote: true' or --promote. To discard them, ${rollback}.`
  throw new WalError('WAL_FENCED', message, range)
}

/** Rejects if another shipper has written a claim after `sequence`, the caller's last object. */
export async function assertNotFenced(archive: Archive, sequence: number): Promise<void> {
  if ((await archive.client.getPrefix(objectName(sequence + 1), HEADER_BYTES)) !== undefined) throw fencedError(archive)
}

export function fencedError({ name }: Archive): WalError {
  const message = `Another shipper has claimed the archive ${name}, so this log is no longer being archived. After a failover, stop writing to this log. Otherwise, run only one shipper per archive.`
  return new WalError('WAL_FENCED', message)
}
