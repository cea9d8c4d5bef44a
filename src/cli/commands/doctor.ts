import { constants, type Stats } from 'node:fs'
import { access, readdir, readFile, realpath, stat, statfs } from 'node:fs/promises'
import { basename, join, resolve } from 'node:path'
import { reasonOf } from '../../common/errors.js'
import { holdKind } from '../../common/hold-kind.js'
import { internalsOf } from '../../common/internals.js'
import { freeBytesOf } from '../../file-system/node/free-bytes.js'
import { MAGIC } from '../../file-system/node/magic.js'
import { mountAt } from '../../file-system/node/mounts.js'
import { nodeFileSystem } from '../../file-system/node.js'
import { type PlatformRules, platformRules } from '../../file-system/platform.js'
import { privilegedFileSystem } from '../../file-system/root.js'
import { verifyWal } from '../../integrity/verify.js'
import { examineViews } from '../../integrity/verify-snapshots.js'
import { CONSUMERS_NAME, MANIFEST_NAME, SNAPSHOTS_NAME } from '../../segments/model/name.js'
import { parseSnapshotIndex } from '../../segments/snapshots/snapshot-file.js'
import { listSnapshots, listViews } from '../../segments/snapshots/snapshot-folder.js'
import { maximum } from '../../util/arrays.js'
import { bytesText } from '../../util/byte-size.js'
import { systemClock } from '../../util/clock.js'
import { escapeControls } from '../../util/printable.js'
import { orUndefined, withClosing } from '../../util/promises.js'
import { paint } from '../support/colors.js'
import { openReader } from '../support/open.js'
import { byteCount } from '../support/parse.js'
import { print, printJson } from '../support/print.js'
import { type Context, Exit, UsageError } from '../support/run.js'
import { openScratchLog, withScratch } from '../support/scratch.js'
import { timeText } from '../support/text.js'
import { expectedGrowth } from '../support/volume.js'

interface Finding {
  check: string
  /** `'bad'` makes the command fail. `'note'` is a warning. */
  verdict: 'good' | 'note' | 'bad'
  text: string
}

const NO_CAPACITY = 'unknown: the file system reports no capacity'
const MIN_FREE_BYTES = 64 << 10
const LOW_FREE_BYTES = 256 << 20
const MIN_DESCRIPTORS = 256
const CLOCK_TOLERANCE_MS = 60_000

const FILE_SYSTEMS: Readonly<Record<number, [Finding['verdict'], string]>> = {
  [MAGIC.ext]: ['good', 'ext2/3/4'],
  [MAGIC.xfs]: ['good', 'xfs'],
  [MAGIC.btrfs]: ['good', 'btrfs'],
  [MAGIC.zfs]: ['note', 'zfs: not tested'],
  [MAGIC.tmpfs]: ['note', 'tmpfs: data is lost on reboot'],
  [MAGIC.overlayfs]: ['note', 'overlayfs: locks do not apply across layers; use a volume'],
  [MAGIC.fuse]: ['note', 'fuse: durability depends on the driver, and locks apply only to this mount'],
  [MAGIC.nfs]: ['note', 'nfs: locks and fsync depend on the server, and followers can see new segments late'],
  [MAGIC.smb]: ['note', 'smb: not tested; locks and fsync depend on the server'],
}

/** Checks the machine. The checks that write use a temporary subdirectory. */
export async function diagnose(path: string, platform?: NodeJS.Platform): Promise<Finding[]> {
  const checks = [
    checkFileSystem,
    checkMount,
    checkSpace,
    checkPermissions,
    checkClock,
    checkDescriptors,
    scratchChecks,
  ]
  const findings: Finding[] = []
  for (const check of checks) findings.push(...(await check(path, platformRules(platform))))
  return findings
}

interface Options {
  json?: boolean
  maxBytes?: string
}

export async function run([directory]: [string], options: Options, context: Context): Promise<void> {
  const maxBytes = byteCount('--max-bytes', options.maxBytes)
  const path = await realpath(resolve(directory))
  if (!(await stat(path)).isDirectory()) throw new UsageError(`${directory} is not a directory`)
  const findings = [
    ...(await diagnose(path)),
    await checkVolume(path, maxBytes),
    ...(await checkViews(path, context.signal)),
  ]
  await (options.json ? printJson(findings, context) : print(findingsText(findings), context))
  if (findings.some(({ verdict }) => verdict === 'bad')) throw new Exit(3)
}

function findingsText(findings: readonly Finding[]): string {
  const colors = { good: 'green', note: 'yellow', bad: 'red' } as const
  return findings
    .map(
      ({ check, verdict, text }) =>
        `${paint(colors[verdict], verdict.padEnd(4))} ${check.padEnd(11)} ${escapeControls(text)}\n`,
    )
    .join('')
}

async function checkFileSystem(path: string, platform: PlatformRules): Promise<Finding[]> {
  if (!platform.hasFileSystemTypes)
    return [{ check: 'file system', verdict: 'note', text: `unknown on ${platform.name}` }]
  const { type } = await statfs(path)
  const [verdict, text] = FILE_SYSTEMS[type] ?? ['note', `unknown type 0x${type.toString(16)}: not tested`]
  return [{ check: 'file system', verdict, text }]
}

async function checkMount(path: string): Promise<Finding[]> {
  const found = mountAt(await readFile('/proc/self/mountinfo', 'utf8').catch(() => ''), path)
  if (found === undefined) return []
  const options = [...found.options, ...found.superOptions]
  const journal = options.find(option => option.startsWith('data='))
  const text = `${found.point}, ${found.kind}${journal === undefined ? '' : `, ${journal}`}`
  if (options.includes('ro')) return [{ check: 'mount', verdict: 'bad', text: `${text}: read-only` }]
  const noBarrier = options.some(option => option === 'nobarrier' || option === 'barrier=0')
  if (noBarrier)
    return [{ check: 'mount', verdict: 'bad', text: `${text}: write barriers are off, so fsync is not durable` }]
  return [{ check: 'mount', verdict: 'good', text }]
}

async function checkSpace(path: string): Promise<Finding[]> {
  const stats = await statfs(path)
  const { files, ffree } = stats
  const free = freeBytesOf(stats)
  if (free === undefined) return [{ check: 'space', verdict: 'note', text: NO_CAPACITY }]
  const text = `${bytesText(free)} free`
  if (free < MIN_FREE_BYTES) return [{ check: 'space', verdict: 'bad', text: `${text}: the disk is full` }]
  if (files > 0 && ffree === 0) return [{ check: 'space', verdict: 'bad', text: `${text}, but no inodes are left` }]
  return [{ check: 'space', verdict: free < LOW_FREE_BYTES ? 'note' : 'good', text }]
}

async function checkVolume(path: string, maxBytes: number | undefined): Promise<Finding> {
  const check = 'volume'
  try {
    const { segments, reserve, snapshots } = await expectedGrowth(path, maxBytes ?? 0)
    const free = freeBytesOf(await statfs(path))
    if (free === undefined) return { check, verdict: 'note', text: NO_CAPACITY }
    const lacking = segments + reserve + snapshots - free
    const parts = `${maxBytes === undefined ? '' : `${bytesText(maxBytes)} of segments, `}the reserve and the snapshots`
    if (lacking > 0) {
      const text = `${bytesText(lacking)} too small for ${parts}, so writes can pause for good. Enlarge it, or lower retention.maxBytes.`
      return { check, verdict: 'bad', text }
    }
    const advice = maxBytes === undefined ? '. For a log with retention, pass its bound as --max-bytes.' : ''
    return { check, verdict: 'good', text: `holds ${parts}${advice}` }
  } catch (error) {
    return { check, verdict: 'bad', text: `cannot be checked: ${reasonOf(error)}` }
  }
}

async function checkPermissions(path: string, platform: PlatformRules): Promise<Finding[]> {
  const check = 'permissions'
  if (!platform.hasFileModes) return [{ check, verdict: 'note', text: 'unknown: Windows ACLs are not checked' }]
  const directory = await stat(path)
  const files = await statLogFiles(path)
  // A mounted volume often belongs to root. The service is then the user who owns files in it.
  const owner = [directory, ...files.values()].find(({ uid }) => uid !== 0) ?? directory
  const problems: string[] = []
  if ((directory.mode & 0o1002) === 0o002) problems.push('any user can delete or replace files here. Run chmod o-w.')
  for (const [name, file] of files) {
    if (await canOpen(join(path, name), file, owner)) continue
    const advice = await accessAdvice(path, name)
    problems.push(`user ${owner.uid} cannot read and write ${name} (${modeText(file)}). ${advice}`)
  }
  if (problems.length === 0) return [{ check, verdict: 'good', text: modeText(directory) }]
  return problems.map(text => ({ check, verdict: 'bad', text }))
}

/** chown and chmod follow links, so they would hand over whichever file the log's user has linked to. */
async function accessAdvice(directory: string, name: string): Promise<string> {
  const expected = join(await realpath(directory), name)
  const actual = await realpath(expected).catch(() => expected)
  if (actual !== expected)
    return 'Its path has a symbolic link, which does not belong in a log. Do not change its owner or mode.'
  return 'Fix it with chown or chmod. If you do not trust that user, first read walrus-wal/SECURITY.md#running-as-root'
}

/** Maps relative paths to stats. Empty if the directory is not a log. */
async function statLogFiles(path: string): Promise<Map<string, Stats>> {
  const files = new Map<string, Stats>()
  const names = await listNames(path)
  if (!names.includes(MANIFEST_NAME)) return files
  const checkpoints = (await listNames(join(path, CONSUMERS_NAME))).map(name => join(CONSUMERS_NAME, name))
  for (const name of ['.', MANIFEST_NAME, ...names, ...checkpoints, ...(await listViewFiles(path))]) {
    // A running writer can delete a file after the listing.
    const file = await orUndefined(stat(join(path, name)))
    if (file !== undefined && name !== 'lost+found') files.set(name, file)
  }
  return files
}

/** Returns relative paths. checkViews() reports what cannot be listed. */
async function listViewFiles(path: string): Promise<string[]> {
  const names: string[] = []
  for (const view of await listViews(nodeFileSystem, path).catch(() => [])) {
    const folder = join(SNAPSHOTS_NAME, view)
    const snapshots = await listSnapshots(nodeFileSystem, path, view).catch(() => [])
    if (snapshots.length > 0) names.push(folder, ...snapshots.map(snapshot => join(folder, basename(snapshot.path))))
  }
  return names
}

/** An unreadable directory is reported by the permission or write check. */
function listNames(path: string): Promise<string[]> {
  return readdir(path).catch(() => [])
}

/** Asks the kernel when running as the owner. Otherwise uses mode bits, ignoring ACLs and supplementary groups. */
async function canOpen(path: string, file: Stats, owner: Stats): Promise<boolean> {
  const required = constants.R_OK | constants.W_OK | (file.isDirectory() ? constants.X_OK : 0)
  if (owner.uid === process.getuid?.())
    return access(path, required).then(
      () => true,
      error => error.code !== 'EACCES' && error.code !== 'EPERM',
    )
  if (owner.uid === 0) return true
  const shift = file.uid === owner.uid ? 6 : file.gid === owner.gid ? 3 : 0
  return ((file.mode >> shift) & required) === required
}

function modeText({ mode, uid }: Stats): string {
  return `mode ${(mode & 0o777).toString(8)}, owner ${uid}`
}

/** A modification time in the future means that the clock is or was wrong. */
async function checkClock(path: string): Promise<Finding[]> {
  const times = await Promise.all(
    (await listNames(path)).map(async name => (await orUndefined(stat(join(path, name))))?.mtimeMs ?? 0),
  )
  const ahead = maximum([0, ...times]) - systemClock.now()
  if (ahead <= CLOCK_TOLERANCE_MS) return [{ check: 'clock', verdict: 'good', text: timeText(systemClock.now()) }]
  const text = `a file is dated ${Math.round(ahead / 1000)} s in the future. Check the system clock.`
  return [{ check: 'clock', verdict: 'bad', text }]
}

async function checkDescriptors(): Promise<Finding[]> {
  const limits = await readFile('/proc/self/limits', 'utf8').catch(() => '')
  const soft = /^Max open files\s+(\S+)/m.exec(limits)?.[1]
  if (soft === undefined) return []
  const isLow = Number(soft) < MIN_DESCRIPTORS
  return [{ check: 'descriptors', verdict: isLow ? 'note' : 'good', text: `limit ${soft} per process` }]
}

async function checkViews(path: string, signal: AbortSignal): Promise<Finding[]> {
  const check = 'views'
  const names = await listNames(path)
  const hasHold = (await listNames(join(path, CONSUMERS_NAME))).some(name => holdKind(name) === 'view')
  if (!names.includes(MANIFEST_NAME) || !(hasHold || names.includes(SNAPSHOTS_NAME))) return []

  try {
    // Only the whole log shows whether it can rebuild a view, so it is read only if a view may need that.
    const { findings } = (await areViewsIntact(path)) ? { findings: [] } : await verifyWal(path, { signal })
    const problems = findings.filter(({ kind }) => kind === 'snapshot')
    if (problems.length === 0) return [{ check, verdict: 'good', text: 'none is lost' }]
    return problems.map(({ segment, message }) => {
      const isOneFile = parseSnapshotIndex(basename(segment!)) !== undefined
      return { check, verdict: isOneFile ? 'note' : 'bad', text: message }
    })
  } catch (error) {
    signal.throwIfAborted()
    return [{ check, verdict: 'bad', text: `cannot be checked: ${reasonOf(error)}` }]
  }
}

/** Whether every snapshot is intact, and every view can start whichever entries are erased. */
async function areViewsIntact(path: string): Promise<boolean> {
  return withClosing(await openReader(path), async reader => {
    const { log, history } = internalsOf(reader)!
    return (await examineViews(nodeFileSystem, log, history, Infinity)).findings.length === 0
  })
}

function scratchChecks(path: string): Promise<Finding[]> {
  const checks = async (scratch: string) => [await checkLock(scratch), await checkWrites(scratch)]
  return withScratch(path, 'doctor', checks).catch(error => [{ check: 'writing', verdict: 'bad', text: error.message }])
}

async function checkLock(scratch: string): Promise<Finding> {
  const fs = privilegedFileSystem()
  const path = join(scratch, 'lock')
  const held = await fs.lock(path, 'doctor\n').catch(error => error as Error)
  if (held instanceof Error) return { check: 'lock', verdict: 'bad', text: held.message }
  if (held === undefined) return { check: 'lock', verdict: 'bad', text: 'cannot lock a new file' }
  try {
    const second = await fs.lock(path, 'doctor\n')
    await second?.release()
    if (second !== undefined)
      return { check: 'lock', verdict: 'bad', text: 'not exclusive: the lock was acquired twice' }
    return { check: 'lock', verdict: 'good', text: 'exclusive on this mount' }
  } finally {
    await held.release()
  }
}

async function checkWrites(scratch: string): Promise<Finding> {
  try {
    const wal = await openScratchLog(join(scratch, 'log'))
    // On a full disk, an append would otherwise wait for space indefinitely.
    const diskFull = new Promise((_, reject) => wal.once('pause', ({ error }) => reject(error)))
    return await withClosing(wal, async () => {
      const start = systemClock.monotonic()
      for (let n = 0; n < 10; n++) await Promise.race([wal.append('walrus'), diskFull])
      const ms = ((systemClock.monotonic() - start) / 10).toFixed(2)
      return { check: 'writing', verdict: 'good', text: `${ms} ms per durable append` }
    })
  } catch (error) {
    return { check: 'writing', verdict: 'bad', text: (error as Error).message }
  }
}
