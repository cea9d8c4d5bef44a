import { mkdtemp, readdir, readFile, realpath, rm, stat, statfs } from 'node:fs/promises'
import { join, resolve } from 'node:path'
import { openWal } from '../api/open.js'
import { MAGIC } from '../file-system/node/magic.js'
import { mountAt } from '../file-system/node/mounts.js'
import { nodeFileSystem } from '../file-system/node.js'
import { systemClock } from '../util/clock.js'
import { colors } from './colors.js'
import { print } from './print.js'
import { type Context, Exit } from './run.js'
import { bytesText, timeText } from './text.js'

interface Finding {
  check: string
  /** 'bad': a promise does not hold here. 'note': something to know. */
  verdict: 'good' | 'note' | 'bad'
  text: string
}

const SHORT_OF_SPACE_BYTES = 256 << 20
const FEW_DESCRIPTORS = 256
const CLOCK_TOLERANCE_MS = 60_000

/** What the file systems that are known mean to a log. */
const FILE_SYSTEMS: Readonly<Record<number, { name: string; text: string; verdict: Finding['verdict'] }>> = {
  [MAGIC.ext]: { name: 'ext2/3/4', text: 'a local disk: all promises hold', verdict: 'good' },
  [MAGIC.xfs]: { name: 'xfs', text: 'a local disk: all promises hold', verdict: 'good' },
  [MAGIC.btrfs]: {
    name: 'btrfs',
    text: 'a local disk: all promises hold; the kernel buffers direct writes',
    verdict: 'good',
  },
  [MAGIC.zfs]: { name: 'zfs', text: 'a local disk; not among those tried', verdict: 'note' },
  [MAGIC.tmpfs]: { name: 'tmpfs', text: 'memory: nothing survives a power cut or a restart', verdict: 'note' },
  [MAGIC.overlayfs]: {
    name: 'overlayfs',
    text: 'a lock here is not seen by a process that writes the same files through a layer below: let one view of them write',
    verdict: 'note',
  },
  [MAGIC.fuse]: {
    name: 'fuse',
    text: 'the server behind it decides what a sync means; a lock belongs to this mount, and other views of the same files are not kept out',
    verdict: 'note',
  },
  [MAGIC.nfs]: { name: 'nfs', text: 'locks and syncs are the server’s; followers see new files late', verdict: 'note' },
  [MAGIC.smb]: { name: 'smb', text: 'locks and syncs are the server’s; not among those tried', verdict: 'note' },
}

/** `walrus doctor`: tries what a log relies on, in a directory of its own beside the log's files, and says what holds. */
export async function run([directory]: [string], { json }: { json?: boolean }, context: Context): Promise<void> {
  const path = await realpath(resolve(directory))
  const findings: Finding[] = []
  const checks = [fileSystemAt, mountOf, spaceAt, permissionsOf, clockAt, descriptors, scratchChecks]
  for (const check of checks) findings.push(...(await check(path)))
  await print(json ? `${JSON.stringify(findings, undefined, 2)}\n` : textOf(findings), context)
  if (findings.some(({ verdict }) => verdict === 'bad')) throw new Exit(3)
}

function textOf(findings: readonly Finding[]): string {
  const { green, yellow, red } = colors()
  const paint = { good: green, note: yellow, bad: red }
  return findings
    .map(({ check, verdict, text }) => `${paint[verdict](verdict.padEnd(4))} ${check.padEnd(11)} ${text}\n`)
    .join('')
}

async function fileSystemAt(path: string): Promise<Finding[]> {
  const { type } = await statfs(path)
  const known = FILE_SYSTEMS[type]
  const text =
    known === undefined ? `type 0x${type.toString(16)}: not among those tried` : `${known.name}: ${known.text}`
  return [{ check: 'file system', verdict: known?.verdict ?? 'note', text }]
}

/** How the directory is mounted. */
async function mountOf(path: string): Promise<Finding[]> {
  const found = mountAt(await readFile('/proc/self/mountinfo', 'utf8').catch(() => ''), path)
  if (found === undefined) return []
  const options = [...found.options, ...found.superOptions]
  const journal = options.find(option => option.startsWith('data='))
  const text = `${found.point}, ${found.kind}${journal === undefined ? '' : `, ${journal}`}`
  if (options.includes('ro'))
    return [{ check: 'mount', verdict: 'bad', text: `${text}: read only, nothing can be written` }]
  const noBarrier = options.some(option => option === 'nobarrier' || option === 'barrier=0')
  if (noBarrier) return [{ check: 'mount', verdict: 'bad', text: `${text}: without barriers a sync promises nothing` }]
  return [{ check: 'mount', verdict: 'good', text }]
}

async function spaceAt(path: string): Promise<Finding[]> {
  const { bavail, bsize } = await statfs(path)
  const free = bavail * bsize
  const text = `${bytesText(free)} free`
  return [{ check: 'space', verdict: free < SHORT_OF_SPACE_BYTES ? 'note' : 'good', text }]
}

async function permissionsOf(path: string): Promise<Finding[]> {
  const { mode, uid } = await stat(path)
  const text = `mode ${(mode & 0o777).toString(8)}, owner ${uid}`
  if ((mode & 0o002) !== 0)
    return [
      { check: 'permissions', verdict: 'bad', text: `${text}: everybody may remove or replace the files of the log` },
    ]
  return [{ check: 'permissions', verdict: 'good', text }]
}

/** No file of the log can be younger than now. */
async function clockAt(path: string): Promise<Finding[]> {
  const times = await Promise.all(
    (await readdir(path)).map(async name => (await stat(join(path, name)).catch(() => undefined))?.mtimeMs ?? 0),
  )
  const ahead = Math.max(0, ...times) - systemClock.now()
  if (ahead <= CLOCK_TOLERANCE_MS) return [{ check: 'clock', verdict: 'good', text: timeText(systemClock.now()) }]
  const text = `${timeText(systemClock.now())} is ${Math.round(ahead / 1000)} s before the time of a file here: the clock was or is wrong`
  return [{ check: 'clock', verdict: 'bad', text }]
}

async function descriptors(): Promise<Finding[]> {
  const limits = await readFile('/proc/self/limits', 'utf8').catch(() => '')
  const soft = /^Max open files\s+(\S+)/m.exec(limits)?.[1]
  if (soft === undefined) return []
  const few = Number(soft) < FEW_DESCRIPTORS
  return [
    {
      check: 'descriptors',
      verdict: few ? 'note' : 'good',
      text: `${soft} for a process; an open log holds a handful`,
    },
  ]
}

async function scratchChecks(path: string): Promise<Finding[]> {
  const scratch = await mkdtemp(join(path, '.walrus-doctor-')).catch(error => error as Error)
  if (scratch instanceof Error) return [{ check: 'writing', verdict: 'bad', text: scratch.message }]
  try {
    return [await lockIn(scratch), await writingIn(scratch)]
  } finally {
    await rm(scratch, { recursive: true, force: true })
  }
}

async function lockIn(scratch: string): Promise<Finding> {
  const path = join(scratch, 'lock')
  const held = await nodeFileSystem.lock(path, 'doctor\n').catch(error => error as Error)
  if (held instanceof Error) return { check: 'lock', verdict: 'bad', text: held.message }
  if (held === undefined) return { check: 'lock', verdict: 'bad', text: 'a lock on a new file was refused' }
  try {
    const second = await nodeFileSystem.lock(path, 'doctor\n')
    await second?.release()
    if (second !== undefined)
      return { check: 'lock', verdict: 'bad', text: 'not exclusive: a second holder was let in' }
    return { check: 'lock', verdict: 'good', text: 'exclusive between openings through this mount' }
  } finally {
    await held.release()
  }
}

/** Opens a log as a program would and looks at how the kernel takes its writes. */
async function writingIn(scratch: string): Promise<Finding> {
  try {
    const wal = await openWal(join(scratch, 'log'))
    const start = systemClock.monotonic()
    for (let n = 0; n < 10; n++) await wal.append('walrus')
    const ms = ((systemClock.monotonic() - start) / 10).toFixed(2)
    const { io } = wal.stats()
    await wal.close()
    return { check: 'writing', verdict: 'good', text: `${io}; a durable append takes ${ms} ms` }
  } catch (error) {
    return { check: 'writing', verdict: 'bad', text: (error as Error).message }
  }
}
