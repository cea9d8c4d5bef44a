// The files of the log stay within the limits, and none is deleted without a reason.
import { basename } from 'node:path/posix'
import { allows, Excuses } from '../../exceptions.js'
import { after, clock, SECOND, since } from '../../time.js'
import type { Message } from '../model.js'
import { SAMPLE_INTERVAL_MS } from '../sample.js'
import type { Service } from '../service.js'

const SEGMENT_FILE = /^\d{16}-(\d{16})\.(wal|idx|keys)$/
const BLOCK_BYTES = 4096
const ENTRY_OVERHEAD_BYTES = 100
/** The rest of `maxBytes` can go to the room that the log keeps for the active segment, a rotation and compression. */
const LEAST_USED_SHARE = 0.6

export function watchRetention(service: Service): void {
  deletesOnlyForAReason(service)
  startsWhereItsFilesDo(service)
  if (service.plan.wal.retention === undefined) return
  staysWithinMaxBytes(service)
  deletesWhatIsDue(service)
  namesItsHolders(service)
}

function filesOf({ disk, directory, wal }: Service): string[] {
  const torn = wal.recoveryReport.tornSegmentPath
  const isSetAside = (name: string) =>
    torn?.endsWith(name) === true && allows('tornSegment', !wal.segments().some(({ path }) => path === torn))
  return disk.fileSystem.listSync(directory).filter(name => SEGMENT_FILE.test(name) && !isSetAside(name))
}

/** The name of each segment file and the range of its entries, oldest first. */
function segmentsOf(service: Service): { name: string; firstIndex: number; lastIndex: number }[] {
  const names = filesOf(service).filter(name => name.endsWith('.wal'))
  const starts = names.sort().map(name => Number(SEGMENT_FILE.exec(name)![1]))
  return names.map((name, at) => ({ name, firstIndex: starts[at]!, lastIndex: (starts[at + 1] ?? Infinity) - 1 }))
}

const sizeOf = ({ disk, directory }: Service, name: string) => disk.fileSystem.contents(`${directory}/${name}`).length

function bytesOnDisk(service: Service): number {
  return filesOf(service).reduce((sum, name) => sum + Math.ceil(sizeOf(service, name) / BLOCK_BYTES) * BLOCK_BYTES, 0)
}

const bytesOf = (messages: readonly Message[]) =>
  messages.reduce((sum, { data }) => sum + data.filler.length + ENTRY_OVERHEAD_BYTES, 0)

function deletesOnlyForAReason(service: Service): void {
  const { run, model, plan, consumers } = service
  const { maxBytes = Infinity, maxSegments = Infinity, maxAgeMs = Infinity, ...retention } = plan.wal.retention ?? {}
  let droppedUpTo = 0
  service.on('drop', ({ lastIndex }) => (droppedUpTo = lastIndex))

  /** The segments that crash recovery has begun while the whole log was too small for a rotation. They do not count. */
  const splits = new Set<string>()
  let earlierFiles: string[] = []
  service.on('ending', () => (earlierFiles = filesOf(service)))
  service.on('open', hasFailed => {
    const isSmall = bytesOf(model.messages) < (plan.wal.segmentMaxBytes ?? 0) / 2
    if (!hasFailed || service.survivingIndex === 0 || !isSmall) return
    // If only the fsync of a checkpoint has failed, the log has closed cleanly, and continues in the same segment.
    const { name } = segmentsOf(service).at(-1)!
    if (!earlierFiles.includes(name)) splits.add(name)
  })

  /** Recovery deletes leftovers. What is deleted after it, also before the service is up, is the work of retention. */
  let recovered: { life: number; at: number; isOpen: boolean } | undefined
  service.on('logged', (message, { directory }) => {
    if (message === 'log opened' && directory === service.directory)
      recovered = { life: service.life, at: clock.now, isOpen: false }
  })
  service.on('open', () => (recovered!.isOpen = true))

  function needsSpace(): boolean {
    if (maxBytes === Infinity) return false
    const from = Math.min(clock.now - SECOND, ...[...service.pending].map(({ startedAt }) => startedAt))
    const arriving = model.messages.filter(({ storedAt, createdAt }) => (storedAt ?? createdAt) >= from)
    // Index files and key tables count before they exist. A backup has none, and power loss can empty them.
    const files = filesOf(service).filter(name => sizeOf(service, name) > 0)
    const bytesOfMissing = (extension: string) =>
      BLOCK_BYTES *
      files.filter(name => name.endsWith('.wal') && !files.includes(name.replace(/wal$/, extension))).length
    const bytes = bytesOnDisk(service) + bytesOfMissing('idx')

    // Until something is written, the log has no reason to keep room.
    const isIdle = (model.messages.at(-1)?.createdAt ?? 0) < recovered!.at && !service.wasDiskFull()
    return isIdle ? bytes + bytesOfMissing('keys') > maxBytes : bytes + bytesOf(arriving) > LEAST_USED_SHARE * maxBytes
  }

  service.disk.onUnlink = path => {
    if (recovered?.life !== service.life || !path.startsWith(`${service.directory}/`) || service.cutAt > clock.now)
      return
    if (!recovered.isOpen) {
      if (path.endsWith('.wal')) run.alarm('retention:deleted-while-opening', path)
      return
    }
    const segments = segmentsOf(service)
    const { firstIndex = 0, lastIndex = -1 } = segments.find(({ name }) => name === basename(path)) ?? {}
    const messages = model.between(firstIndex, lastIndex)
    if (messages.length === 0 || lastIndex < service.truncatedBefore) return
    const detail = `entries ${firstIndex} to ${lastIndex}`

    const mustDrop = retention.whenFull === 'drop-oldest' && (service.wasDiskFull() || needsSpace())
    const isOld = since(messages.at(-1)!.createdAt) > maxAgeMs
    const isTooMany = 1 + segments.slice(1).filter(({ name }) => !splits.has(name)).length > maxSegments
    const isDue = retention.deleteConsumed || isTooMany || isOld || mustDrop || needsSpace()
    if (!isDue) run.alarm('retention:deleted-early', `${detail}, of ${bytesOnDisk(service)} bytes`)
    if (!service.isUp) return
    // One deletion can unlink files for seconds after it has moved the first index. A backup has no use for those, nor
    // for the entries that follow a cut.
    if ([...service.backups].some(({ startedAt, keptFrom }) => lastIndex >= keptFrom && startedAt > service.cutAt))
      run.alarm('retention:deleted-under-backup', detail)

    const holder = consumers.find(
      ({ isHeld, ledger, resumedAt }) => isHeld && since(resumedAt) > SECOND && messages.some(one => ledger.owes(one)),
    )
    if (holder === undefined) return
    if (!allows('dropOldest', mustDrop)) holder.alarm('retention:hold-ignored', detail)
    if (service.isCalm(holder)) holder.alarm('retention:dropped-while-all-is-well', detail)
    const { life } = service
    after(5 * SECOND, () => {
      if (life === service.life && service.isUp && droppedUpTo < lastIndex) run.alarm('retention:silent-drop', detail)
    })
  }
}

/** Other oracles take the entries below `firstIndex` for deleted. That needs a truncation, or a deletion that was judged. */
function startsWhereItsFilesDo(service: Service): void {
  let previous = 0
  service.on('open', () => (previous = 0))
  service.on('sample', () => {
    // The index moves before the files are deleted, so they have until the next sample.
    const firstIndex = Math.min(previous, service.wal.firstIndex)
    previous = service.wal.firstIndex
    // On a slow disk, the deletion of hundreds of files takes longer than that.
    if (since(service.disk.segmentUnlinkedAt) < SECOND) return
    if (firstIndex > Math.max(segmentsOf(service)[0]!.firstIndex, service.truncatedBefore))
      service.run.alarm('retention:entries-hidden', `the log starts at ${firstIndex}`)
  })
}

function staysWithinMaxBytes(service: Service): void {
  const { maxBytes } = service.plan.wal.retention!
  if (maxBytes === undefined) return
  let bytesAtOpen = 0

  function check(): void {
    if (!service.isUp) return
    const bytes = bytesOnDisk(service)
    if (bytes <= maxBytes!) return
    const lastWrite = service.model.byIndex.get(service.wal.committedIndex)?.batch ?? []
    const excess = bytes - maxBytes! - 3 * BLOCK_BYTES
    if (allows('fillingWrite', excess <= bytesOf(lastWrite))) return
    if (!allows('largeAtOpen', bytes <= bytesAtOpen + 3 * BLOCK_BYTES))
      service.run.alarm('retention:exceeds-max-bytes', `${bytes} bytes`)
  }

  service.on('open', () => {
    // Power loss can empty the index files, which the log then writes again.
    const emptyFiles = filesOf(service).filter(name => sizeOf(service, name) === 0)
    bytesAtOpen = bytesOnDisk(service) + emptyFiles.length * BLOCK_BYTES
    service.wal.on('rotate', check).on('pause', check)
  })
  service.on('rest', check)
}

/** The error of a paused log tells the operator which consumers to look at. */
function namesItsHolders(service: Service): void {
  service.on('rejection', ({ name }, { code, heldBy = [], message }) => {
    const isHeldUp = name === 'append' && code === 'WAL_NO_SPACE' && service.wal.status === 'paused'
    if (!isHeldUp || service.plan.wal.retention!.whenFull === 'drop-oldest' || service.cutAt > clock.now) return
    const [oldest] = service.wal.segments()

    for (const consumer of service.consumers) {
      const [next] = consumer.ledger.heads()
      const isNamed = heldBy.includes(`consumer '${consumer.name}'`)
      const needsOldest = next !== undefined && oldest!.firstIndex <= next.index! && next.index! <= oldest!.lastIndex
      if (consumer.isHeld ? needsOldest && !isNamed : isNamed) consumer.alarm('retention:wrong-holder', message)
    }
  })
}

/** Once nothing holds it, the oldest segment goes if it is consumed, too old, or one too many. */
function deletesWhatIsDue(service: Service): void {
  const { plan, consumers, model } = service
  const { maxSegments, maxAgeMs = Infinity, deleteConsumed } = plan.wal.retention!
  const rotationMs = maxSegments === undefined ? maxAgeMs / 8 : maxAgeMs
  // Each of these steps can begin a segment that counts as one with its predecessor.
  const splits = plan.steps.filter(step =>
    ['restart', 'kill', 'powerLoss', 'compact', 'flipBit', 'restore', 'failSync'].includes(step.do),
  )
  const patienceMs =
    2 * SAMPLE_INTERVAL_MS + 2 * Math.max(0, ...consumers.map(one => one.plan.checkpointIntervalMs ?? 0))
  const excuses = new Excuses()
  /** `acceptedIndex` is the log's last index at the first sample that finds the deletion pending. */
  let due: { name: string; since: number; acceptedIndex?: number } = { name: '', since: 0 }
  /** A log without space cannot seal its active segment. */
  let pausedAt = 0
  /** When a restored log was first written to. */
  let revivedAt = 0
  let revivedDirectory = ''

  service.on('open', () => {
    const { directory, wal } = service
    if (!directory.startsWith('/backup') || directory === revivedDirectory) return
    wal.once('commit', () => {
      revivedAt = clock.now
      revivedDirectory = directory
    })
  })
  service.on('sample', () => {
    if (service.wal.status !== 'open' || service.wasDiskFull()) pausedAt = clock.now
    const segments = segmentsOf(service)
    const { name, firstIndex, lastIndex } = segments[0]!
    const oldest = model.byIndex.get(firstIndex)
    const isOld =
      oldest !== undefined &&
      since(oldest.storedAt!, service.openedAt, pausedAt) > maxAgeMs + rotationMs &&
      !allows('sealedAgain', since(service.cutAt, revivedAt) <= maxAgeMs + rotationMs)
    const isDue = isOld || segments.length > (deleteConsumed ? 1 : (maxSegments ?? Infinity) + splits.length)

    const last = Math.min(lastIndex, service.wal.lastIndex)
    const isHeld = consumers.some(
      ({ isHeld, isBehindCut, handle, ledger }) =>
        isHeld &&
        (isBehindCut || (handle?.checkpointIndex ?? 0) < last || (ledger.heads()[0]?.index ?? Infinity) <= last),
    )
    const canDelete = !isHeld && service.backups.size === 0 && pausedAt < clock.now
    if (!isDue || !canDelete || due.name !== name) return void (due = { name, since: clock.now })

    due.acceptedIndex ??= service.wal.lastIndex
    excuses.note({ queuedDeletion: service.wal.committedIndex < Math.min(due.acceptedIndex, service.wal.lastIndex) })
    if (since(due.since, service.openedAt) > patienceMs && !excuses.cover(patienceMs))
      service.run.alarm('retention:deleted-late', name)
  })
}
