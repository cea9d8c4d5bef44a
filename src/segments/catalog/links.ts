import type { Manifest } from '../../codec/metadata/manifest.js'
import type { SegmentHeader } from '../../codec/record/format.js'
import type { Finding } from '../../core/types.js'
import { KnownEpochs } from '../model/epoch.js'
import type { SegmentFile } from '../model/segment.js'

/** The segments of a log, as far as the links between them lead. */
export interface Links {
  /** Oldest first. */
  links: Link[]
  firstIndex: number
  /** Wholly below `firstIndex`: left over from a truncation or retention that a crash cut short. */
  below: SegmentFile[]
  /** Of an older epoch and no longer linked: cut off by a truncation or an unclean open. */
  dead: SegmentFile[]
}

export interface Link {
  file: SegmentFile
  /** Header of the segment that names this one as its predecessor; undefined when that one is missing, or this is the newest. */
  successor: SegmentHeader | undefined
}

export interface LinkFinding {
  finding: Finding
  /** Whoever reads the content finds this too, and can tell the place. */
  showsInContent?: boolean
  /** Of missing segments: the one in front of them, behind whose end the lost entries begin; reading it tells where that is. */
  follows?: SegmentFile
  /** The id of the newest of them. */
  missingId?: number
}

/** What is known where no manifest could be read. */
export interface LinkOptions {
  /** Nobody knows where the log begins: the oldest segment that the links lead to has to do. */
  beginsAnywhere?: boolean
}

/**
 * The rules by which segments make up a log, in one place: opening gives up at the first finding, verifying notes them all. It goes from
 * the newest segment down to the one that holds the log's first index, behind a missing one with the next that is there, and each step
 * leads to a lower id, so that it comes to an end whatever the headers say. Pure.
 */
export function* followLinks(
  files: readonly SegmentFile[],
  manifest: Manifest,
  { beginsAnywhere = false }: LinkOptions = {},
): Generator<LinkFinding, Links> {
  const byId = yield* ownFiles(files, manifest.logId)
  const newest = byId.at(-1)
  if (newest === undefined || newest.id < manifest.newestId) yield* missingNewest(newest, manifest)
  if (newest === undefined) return { links: [], firstIndex: manifest.firstIndex, below: [], dead: [] }
  const walk = new LinkWalk(byId, manifest, beginsAnywhere ? 0 : manifest.firstIndex)
  yield* walk.run(newest)
  const links = walk.links.reverse()
  const firstIndex = beginsAnywhere ? links[0]!.file.header.firstIndex : walk.firstIndex
  return { links, firstIndex, ...(yield* sortUnlinked(byId, links)) }
}

/** First index a segment answers for: entries that a repair declared lost in its header are not missing. */
export function lowestIndexOf({ header }: Pick<SegmentFile, 'header'>): number {
  return header.gap?.firstIndex ?? header.firstIndex
}

/** Those that are of this log and what their names say, the first of each id, by id. */
function* ownFiles(files: readonly SegmentFile[], logId: string): Generator<LinkFinding, SegmentFile[]> {
  const byId = new Map<number, SegmentFile>()
  for (const file of files) {
    const finding = strangerness(file, logId) ?? twin(file, byId.get(file.id))
    if (finding !== undefined) yield { finding }
    else byId.set(file.id, file)
  }
  return [...byId.values()].sort((a, b) => a.id - b.id)
}

function strangerness({ path, id, firstIndex, header }: SegmentFile, logId: string): Finding | undefined {
  if (header.logId !== logId) {
    const message = `${path} belongs to another log (id ${header.logId}, this one is ${logId}). Move it away.`
    return { kind: 'foreign', segment: path, message }
  }
  if (header.id === id && header.firstIndex === firstIndex) return undefined
  const found = `its header says segment ${header.id} from index ${header.firstIndex}`
  return {
    kind: 'duplicate',
    segment: path,
    message: `${path} is not what its name says: ${found}. Was it renamed or copied?`,
  }
}

function twin({ path, id }: SegmentFile, other: SegmentFile | undefined): Finding | undefined {
  if (other === undefined) return undefined
  const message = `${path} and ${other.path} are both segment ${id}. Was one of them restored from a copy?`
  return { kind: 'duplicate', segment: path, message }
}

function* missingNewest(newest: SegmentFile | undefined, manifest: Manifest): Generator<LinkFinding, void> {
  if (manifest.newestId === 0) return
  const { recoveryPoint, firstIndex } = manifest
  const message = `Segment ${manifest.newestId}, which the manifest names as the newest, is missing.`
  const isAllGone = newest === undefined && recoveryPoint.index >= firstIndex
  const range = isAllGone ? { firstIndex, lastIndex: recoveryPoint.index } : {}
  const finding: Finding = { kind: 'missing', ...(newest && { segment: newest.path }), ...range, message }
  yield { finding, missingId: manifest.newestId, ...(newest && { follows: newest }) }
}

class LinkWalk {
  readonly links: Link[] = []
  firstIndex: number
  /** Ordered by id. */
  readonly #own: readonly SegmentFile[]
  readonly #byId: ReadonlyMap<number, SegmentFile>
  readonly #epochs: KnownEpochs

  constructor(own: readonly SegmentFile[], manifest: Manifest, firstIndex: number) {
    this.#own = own
    this.#byId = new Map(own.map(file => [file.id, file]))
    this.#epochs = new KnownEpochs(manifest)
    this.firstIndex = firstIndex
  }

  *run(newest: SegmentFile): Generator<LinkFinding, void> {
    let link: Link | undefined = { file: newest, successor: undefined }
    while (link !== undefined) {
      const { file }: Link = link
      this.links.push(link)
      if (this.#epochs.contradict(file.id, file.header.epoch)) yield { finding: otherHistory(file.path, file.header) }
      if (file.header.predecessor === undefined) {
        yield* this.#begin(file)
        return
      }
      link = lowestIndexOf(file) <= this.firstIndex ? undefined : yield* this.#below(file, file.header.predecessor)
    }
  }

  /**
   * Where a segment without predecessor starts the log. One of a newer epoch than the manifest's which begins that epoch comes from a
   * `reset` that was not noted there yet.
   */
  *#begin(at: SegmentFile): Generator<LinkFinding, void> {
    const { epoch, firstIndex } = at.header
    const resets = epoch.counter > this.#epochs.newest && epoch.startIndex === firstIndex
    const needed = this.firstIndex
    if (resets) this.firstIndex = firstIndex
    else if (needed > 0 && lowestIndexOf(at) > needed) {
      const range = { firstIndex: needed, lastIndex: firstIndex - 1 }
      const message = `The segments with the entries ${needed} to ${firstIndex - 1}, before ${at.path}, are missing.`
      yield { finding: { kind: 'missing', segment: at.path, ...range, message } }
    }
  }

  /** The link below `at`: its predecessor, or, when that is missing, the newest segment that is older. */
  *#below(
    at: SegmentFile,
    predecessor: NonNullable<SegmentHeader['predecessor']>,
  ): Generator<LinkFinding, Link | undefined> {
    const found = this.#byId.get(predecessor.id)
    if (found !== undefined && found.id < at.id && found.firstIndex <= at.firstIndex) {
      yield* breaks(found, at, predecessor)
      return { file: found, successor: at.header }
    }
    if (found !== undefined && found.id < at.id) yield { finding: beginsBehind(found, at) }
    const mostId = Math.min(predecessor.id, at.id)
    const next = this.#own.filter(({ id, firstIndex }) => id < mostId && firstIndex <= at.firstIndex).at(-1)
    const isBeginning = next === undefined && this.firstIndex === 0
    if (!isBeginning) {
      const finding = missingPredecessor(at, predecessor, next?.firstIndex ?? this.firstIndex)
      yield { finding, missingId: predecessor.id, ...(next && { follows: next }) }
    }
    return next && { file: next, successor: undefined }
  }
}

function beginsBehind(found: SegmentFile, at: SegmentFile): Finding {
  const message = `${found.path} begins at index ${found.firstIndex}, behind ${at.path}, which says that it goes on from there. Was one of them copied?`
  return { kind: 'index', segment: found.path, message }
}

/** Where the one before a missing segment ends is known only once it was read, so the range is at most this. */
function missingPredecessor(
  { path, id: own }: SegmentFile,
  { id, lastIndex }: NonNullable<SegmentHeader['predecessor']>,
  firstIndex: number,
): Finding {
  if (id < own) {
    const message = `Segment ${id}, the predecessor of ${path}, is missing.`
    return { kind: 'missing', segment: path, ...rangeOf(firstIndex, lastIndex), message }
  }
  const message = `${path} names segment ${id} as its predecessor, which can be no older one.`
  return { kind: 'corrupt', segment: path, offset: 0, message }
}

/** A header may say anything, so what it says is missing need not be a range. */
function rangeOf(firstIndex: number, lastIndex: number): Pick<Finding, 'firstIndex' | 'lastIndex'> {
  return firstIndex <= lastIndex ? { firstIndex, lastIndex } : {}
}

function* breaks(
  found: SegmentFile,
  at: SegmentFile,
  { lastIndex, endOffset }: NonNullable<SegmentHeader['predecessor']>,
): Generator<LinkFinding, void> {
  if (lastIndex + 1 !== lowestIndexOf(at) || lastIndex + 1 < found.firstIndex) {
    const message = `${at.path} does not continue ${found.path}: their indexes do not meet.`
    yield { finding: { kind: 'missing', segment: at.path, ...rangeOf(lastIndex + 1, at.firstIndex - 1), message } }
  }
  const range = rangeOf(found.firstIndex, lastIndex)
  if (found.fileBytes < endOffset) {
    const message = `${found.path} has ${found.fileBytes} bytes, but its successor says that it ends at ${endOffset}. Is it an older copy?`
    const finding: Finding = { kind: 'corrupt', segment: found.path, offset: found.fileBytes, ...range, message }
    yield { finding, showsInContent: true }
  }
  const [older, newer] = [found.header.epoch, at.header.epoch]
  if (older.counter > newer.counter || (older.counter === newer.counter && older.id !== newer.id))
    yield { finding: otherHistory(found.path, found.header) }
}

function otherHistory(path: string, { epoch }: SegmentHeader): Finding {
  const message = `${path} was written in another history of this log (epoch ${epoch.counter}). Is it from a backup that went on by itself?`
  return { kind: 'foreign', segment: path, message }
}

/** What is off the chain is left over from a cut when its epoch is older, and unexplained otherwise. */
function* sortUnlinked(
  own: readonly SegmentFile[],
  links: readonly Link[],
): Generator<LinkFinding, Pick<Links, 'below' | 'dead'>> {
  const below: SegmentFile[] = []
  const dead: SegmentFile[] = []
  if (links.length === own.length) return { below, dead }
  const [oldest, newest] = [links[0]!.file, links.at(-1)!.file]
  const linked = new Set(links.map(({ file }) => file))
  for (const file of own) {
    if (linked.has(file)) continue
    if (file.id < oldest.id) below.push(file)
    else if (file.header.epoch.counter < newest.header.epoch.counter) dead.push(file)
    else {
      const message = `${file.path} is not linked to the rest of the log although it is of the same epoch. Was it restored from a copy?`
      yield { finding: { kind: 'duplicate', segment: file.path, message } }
    }
  }
  return { below, dead }
}
