import { statSync, writeFileSync } from 'node:fs'
import { afterEach, expect } from 'vitest'
import type { Encoding, WalReader } from '../../src/core/types.js'
import { lockOwnerText } from '../../src/file-system/lock-text.js'
import { bootId, hostName } from '../../src/file-system/node/this-machine.js'
import type { FileSystem } from '../../src/file-system/types.js'
import { bytes, followWal, inspectWal, repairWal, text, verifyWal, WalError } from '../../src/index.js'
import type { SimulatedFileSystem } from '../../src/testing/simulated.js'
import { openLog } from './open-log.js'

interface LogContents {
  firstIndex: number
  lastIndex: number
  /** What every entry that can be read holds. */
  entries: string[]
}

/** What a log is found to be that nobody has open: its content, or the error that opening it gives. */
export type OpenResult = LogContents | WalError

/**
 * The writers of a test have ended, its process has not: of a copy of the lock's file nobody could know that. So it says what a process
 * leaves there that was killed.
 */
function markLockOwnerDead(directory: string): void {
  const device = String(statSync(directory, { bigint: true }).dev)
  const killed = { pid: 2 ** 30, host: hostName(), startedAt: 1, device, nonce: 'killed' }
  writeFileSync(`${directory}/lock`, lockOwnerText(Object.assign(killed, { boot: bootId() })))
}

/**
 * Whoever looks at a log finds the same: opening, inspecting, following, verifying and repairing agree, or this throws. The log must
 * be one of text, or of bytes that are text, that nobody has open; it is opened last, because that may change its files.
 */
export async function expectToolsAgree(directory: string, fileSystem?: FileSystem): Promise<OpenResult> {
  if (fileSystem === undefined) markLockOwnerDead(directory)
  const on = fileSystem === undefined ? {} : { fileSystem }
  const verified = await outcome(verifyWal(directory, on))
  const inspected = await outcome(inspectWal(directory, on))
  const repair = await outcome(repairWal(directory, { ...on, strategy: 'truncate-at-damage' }))
  const isText = inspected instanceof WalError || inspected.encoding === 'text'
  const encoding = (isText ? text() : bytes()) as Encoding<never, unknown>
  const followed = await outcome(readAll(followWal(directory, { ...on, encoding })))
  const disk = fileSystem ?? directory
  const opened = await outcome(readAll(openLog(disk, { directory, encoding, createIfMissing: false })))
  if (opened instanceof WalError) {
    const findings = (report: typeof verified | typeof repair) =>
      report instanceof WalError ? [report] : report.findings
    expect({ opened, findings: findings(verified) }).not.toMatchObject({ findings: [] })
    expect({ opened, findings: findings(repair) }).not.toMatchObject({ findings: [] })
    return opened
  }
  const { firstIndex, lastIndex, entries } = opened
  const all = lastIndex - firstIndex + 1
  // A follower says how much it does not show, because it cannot prove that it is on the disk.
  const unconfirmed = followed instanceof WalError ? 0 : followed.unconfirmed
  expect({ opened, verified, inspected, repair, followed }).toMatchObject({
    opened: { entries: { length: all } },
    inspected: { firstIndex, lastIndex },
    repair: { keptEntries: all, lostRanges: [] },
    followed: { firstIndex, lastIndex: lastIndex - unconfirmed, entries: entries.slice(0, all - unconfirmed) },
  })
  const report = verified as Exclude<typeof verified, WalError>
  expect(report.entries).toBe(all)
  // An end that a crash left unfinished is a finding that opening does not mind.
  const kinds = report.findings.map(({ kind }) => kind)
  expect(kinds.filter(kind => kind !== 'torn' && kind !== 'checkpoint')).toEqual([])
  return opened
}

async function outcome<T>(promise: Promise<T>): Promise<T | WalError> {
  try {
    return await promise
  } catch (error) {
    if (error instanceof WalError) return error
    throw error
  }
}

/**
 * For suites on simulated disks: what is on each disk that is given to the function it returns is agreed upon after the test, as a kill
 * leaves it of whoever still has the log open.
 */
export function expectToolsAgreeAfterEach(directory = '/log'): (disk: SimulatedFileSystem) => SimulatedFileSystem {
  const disks = new Set<SimulatedFileSystem>()
  afterEach(async () => {
    for (const disk of disks) await expectToolsAgree(directory, disk.killImage({ seed: 0 }))
    disks.clear()
  })
  return disk => {
    disks.add(disk)
    return disk
  }
}

async function readAll(opening: Promise<WalReader<unknown>>): Promise<LogContents & { unconfirmed: number }> {
  const wal = await opening
  try {
    const entries: string[] = []
    for await (const { data } of wal.replay()) entries.push(String(data))
    return {
      firstIndex: wal.firstIndex,
      lastIndex: wal.lastIndex,
      entries,
      unconfirmed: wal.stats().unconfirmedEntries ?? 0,
    }
  } finally {
    await wal.close()
  }
}
