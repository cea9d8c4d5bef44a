import { resolve } from 'node:path'
import { createFormat } from '../codec/create-format.js'
import { encodeManifest, MANIFEST_MAGIC, type Manifest } from '../codec/metadata/manifest.js'
import { listConsumers } from '../consumers/checkpoint-directory.js'
import { readCheckpoint } from '../consumers/checkpoint-file.js'
import { WalError } from '../core/errors.js'
import type { WalOptions } from '../core/types.js'
import { checkArgument, checkOptions, integerOf, invalidOption, objectWith, rules } from '../core/validate.js'
import { withIoErrors } from '../file-system/io-error.js'
import { nodeFileSystem } from '../file-system/node.js'
import { removeFile, removeIfExists } from '../file-system/remove-file.js'
import { TwoSlotFile } from '../file-system/two-slot-file.js'
import type { FileSystem } from '../file-system/types.js'
import { buildChain } from '../segments/catalog/chain.js'
import { interpretManifest, readCatalog, readSegmentFiles } from '../segments/catalog/load.js'
import { CONSUMERS_NAME, indexName, MANIFEST_NAME } from '../segments/model/name.js'
import type { SegmentFile } from '../segments/model/segment.js'
import { takeLock } from '../segments/writing/lock.js'
import { Reserve } from '../segments/writing/reserve.js'
import { systemClock } from '../util/clock.js'

/** What `trimWal` removes: either up to an index, or until no more than so many bytes are left. */
export interface TrimOptions {
  /** Becomes the first index; at most that of the newest segment, which stays. */
  before?: number
  /** Bytes that the segments may take together. The newest one stays, however large it is. */
  keepBytes?: number
  /** Removes also what stored consumers have yet to process. Default false. */
  force?: boolean
  /** As in `WalOptions`. */
  lock?: WalOptions['lock']
  /** The FileSystem of walrus-wal/testing. Default: the real one. */
  fileSystem?: unknown
}

/** What `trimWal` did. */
export interface TrimReport {
  /** First index of the log from now on. */
  firstIndex: number
  removedSegments: number
  /** Bytes of the files that were removed. */
  freedBytes: number
  /** The consumers that kept it from removing as much as was asked for. */
  heldFor: string[]
}

const optionRules = {
  before: rules.index,
  keepBytes: integerOf(0),
  force: rules.boolean,
  lock: objectWith('acquire'),
  fileSystem: rules.fileSystem,
}
const quiet = () => undefined
const silent = { debug: quiet, info: quiet, warn: quiet, error: quiet }

/**
 * Removes the oldest entries of a log that nobody has open for writing: for a disk so full that the log cannot be opened. Takes the
 * lock, copies nothing and looks at no entry. Whole segments go, never the newest one; what stored consumers have yet to process
 * stays, unless `force`. The log need not have been closed in order: it is recovered at its next opening, as ever.
 *
 * Rejects with WAL_NOT_FOUND, WAL_LOCKED, WAL_NO_SPACE (not even the manifest can be written), WAL_CORRUPT, WAL_UNSUPPORTED_VERSION,
 * WAL_IO, WAL_INVALID_OPTION; in every case nothing was removed.
 */
export async function trimWal(directory: string, options: TrimOptions): Promise<TrimReport> {
  checkArgument('trimWal()', 'directory', directory, rules.directory)
  checkOptions('trimWal()', options, optionRules)
  if ((options?.before === undefined) === (options?.keepBytes === undefined))
    throw invalidOption('trimWal() takes either before, an index, or keepBytes, a number of bytes')
  const fs = (options.fileSystem as FileSystem | undefined) ?? nodeFileSystem
  const path = resolve(directory)
  await assertIsLog(fs, path)
  const advice = 'Call truncateBefore there, or close it first.'
  const taken = { lock: options.lock, timeoutMs: 0, signal: undefined, advice }
  const lock = await takeLock({ fs, clock: systemClock, directory: path, ...taken })
  try {
    return await withIoErrors('trimming the log in', path, () => trim(fs, path, options))
  } finally {
    await lock.release()
  }
}

async function assertIsLog(fs: FileSystem, path: string): Promise<void> {
  const found = await withIoErrors('looking at', path, () => fs.stat(`${path}/${MANIFEST_NAME}`))
  if (found === undefined) throw new WalError('WAL_NOT_FOUND', `There is no log in ${path}.`)
}

async function trim(fs: FileSystem, directory: string, options: TrimOptions): Promise<TrimReport> {
  const path = `${directory}/${MANIFEST_NAME}`
  const opened = await TwoSlotFile.openOwn(fs, path, MANIFEST_MAGIC)
  if (opened.kind !== 'ok') {
    interpretManifest(path, opened.kind === 'missing' ? { kind: 'corrupt' } : opened)
    throw new Error('unreachable: interpretManifest throws for these')
  }
  try {
    const manifest = interpretManifest(path, opened)
    return await trimBy(fs, { directory, manifest, file: opened.file }, options)
  } finally {
    await opened.file.close()
  }
}

interface LogFiles {
  directory: string
  manifest: Manifest
  file: TwoSlotFile
}

async function trimBy(
  fs: FileSystem,
  { directory, manifest, file }: LogFiles,
  options: TrimOptions,
): Promise<TrimReport> {
  const format = createFormat(manifest.format, manifest.logId)
  const chain = buildChain(await readSegmentFiles(fs, directory, format, await readCatalog(fs, directory)), manifest)
  const holds = options.force ? [] : await heldFrom(fs, directory, manifest)
  const wanted = Math.min(
    options.before ?? firstToKeep(chain.linked, options.keepBytes!),
    chain.linked.at(-1)?.firstIndex ?? 0,
  )
  const firstIndex = Math.max(chain.firstIndex, Math.min(wanted, ...holds.map(({ from }) => from)))
  const doomed = [...chain.below, ...chain.linked.slice(0, -1).filter((_, i) => endOf(chain.linked, i) < firstIndex)]
  // A consumer that was overtaken long ago holds nothing.
  const heldFor = holds.filter(({ from }) => from < wanted && firstIndex < wanted).map(({ name }) => name)
  const report = { firstIndex, removedSegments: doomed.length, freedBytes: sum(doomed), heldFor }
  if (firstIndex === chain.firstIndex && doomed.length === 0) return report
  const reserve = new Reserve({ fs, directory, bytes: 0, logger: silent })
  await reserve.use(() => file.write(encodeManifest({ ...manifest, firstIndex }), { sync: true, both: true }))
  for (const segment of doomed) await reserve.use(() => remove(fs, segment.path))
  await fs.syncDirectory(directory)
  return report
}

/** Last index of a segment that is not the newest: what the one after it says. */
function endOf(linked: readonly SegmentFile[], i: number): number {
  return linked[i + 1]!.header.predecessor?.lastIndex ?? linked[i + 1]!.firstIndex - 1
}

/** The first index of the oldest segment that may stay, so that all of them together have no more than `keepBytes`. */
function firstToKeep(linked: readonly SegmentFile[], keepBytes: number): number {
  let left = sum(linked)
  for (const segment of linked) {
    if (left <= keepBytes) return segment.firstIndex
    left -= segment.fileBytes
  }
  return linked.at(-1)?.firstIndex ?? 0
}

function sum(files: readonly SegmentFile[]): number {
  return files.reduce((bytes, { fileBytes }) => bytes + fileBytes, 0)
}

/** What each stored consumer has yet to process. One whose checkpoint cannot be read needs everything, for all that is known. */
async function heldFrom(
  fs: FileSystem,
  directory: string,
  { logId, firstIndex }: Manifest,
): Promise<{ name: string; from: number }[]> {
  const consumers = `${directory}/${CONSUMERS_NAME}`
  const names = await listConsumers(fs, consumers)
  return names.flatMap(name => {
    const found = readCheckpoint(fs, `${consumers}/${name}`)
    if (found.kind === 'missing' || (found.kind === 'ok' && found.logId !== logId)) return []
    return [{ name, from: found.kind === 'ok' ? found.position.index + 1 : firstIndex }]
  })
}

async function remove(fs: FileSystem, path: string): Promise<void> {
  await removeIfExists(fs, path)
  await removeFile(fs, indexName(path))
}
