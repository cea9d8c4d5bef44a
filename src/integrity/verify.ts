import { resolve } from 'node:path'
import { crc32 } from '../codec/bytes/crc32.js'
import { createFormat } from '../codec/create-format.js'
import { examineCheckpoints } from '../consumers/examine.js'
import { sizes } from '../core/tuning.js'
import type { Finding, VerifyOptions, VerifyReport } from '../core/types.js'
import { checkArgument, checkOptions, rules } from '../core/validate.js'
import { withIoErrors } from '../file-system/io-error.js'
import { livingHolder } from '../file-system/lock-owner.js'
import { nodeFileSystem } from '../file-system/node.js'
import { readFully } from '../file-system/transfer.js'
import type { FileSystem } from '../file-system/types.js'
import { readCatalog, readWatermark } from '../segments/catalog/load.js'
import { CONSUMERS_NAME, LOCK_NAME } from '../segments/model/name.js'
import { abortable } from '../util/abort.js'
import { type Clock, systemClock } from '../util/clock.js'
import { sleep } from '../util/timers.js'
import { type Examined, examineLog } from './examine.js'
import { type Survey, surveyLog } from './survey.js'
import { isOk } from './verification.js'

/** What `verifyWal` takes beside the options it shares with `wal.verify`. */
export interface VerifyWalOptions extends VerifyOptions {
  /** The FileSystem of walrus-wal/testing. Default: the real one. */
  fileSystem?: unknown
}

const optionRules = {
  signal: rules.signal,
  onProgress: rules.function,
  fileSystem: rules.fileSystem,
}

/**
 * Reads all of the log in `directory` and reports, per segment, what is damaged, torn or missing. Writes nothing, takes no lock,
 * and may run beside the log's writer; memory stays bounded by the largest commit. Damage is never an exception but a finding.
 *
 * Rejects with WAL_NOT_FOUND (no log there), WAL_UNSUPPORTED_VERSION, WAL_IO, WAL_INVALID_OPTION, or the signal's reason.
 */
export async function verifyWal(directory: string, options: VerifyWalOptions = {}): Promise<VerifyReport> {
  checkArgument('verifyWal()', 'directory', directory, rules.directory)
  checkOptions('verifyWal()', options, optionRules)
  options.signal?.throwIfAborted()
  const fs = (options.fileSystem as FileSystem | undefined) ?? nodeFileSystem
  const parts = { fs, clock: systemClock, pause: (ms: number) => sleep(ms), options }
  const path = resolve(directory)
  return abortable(
    withIoErrors('verifying the log in', path, () => verifyWith(path, parts)),
    options.signal,
  )
}

export interface VerifyConfig {
  fs: FileSystem
  clock: Clock
  pause: (ms: number) => Promise<unknown>
  options: VerifyOptions
}

/** A log that is cut or retained while it is read may have to be read again; one that never rests is reported as it was seen. */
const ATTEMPTS = 5

/** As `verifyWal`, with file system, clock and waiting given: for tests. */
export async function verifyWith(directory: string, config: VerifyConfig): Promise<VerifyReport> {
  const { fs, clock } = config
  const startedAt = clock.monotonic()
  let examined = await examineLog(fs, directory, config.options)
  for (let attempt = 1; attempt < ATTEMPTS && examined.report.findings.length > 0; attempt++) {
    const again = await surveyLog(fs, directory, createFormat)
    if (isSameHistory(examined.survey, again)) break
    examined = await examineLog(fs, directory, config.options)
  }
  const findings = await withoutUnderWay(directory, examined, config)
  const { logId } = examined.survey.manifest
  findings.push(...(await examineCheckpoints(fs, `${directory}/${CONSUMERS_NAME}`, logId)))
  return { ...examined.report, ok: isOk(findings), findings, durationMs: clock.monotonic() - startedAt }
}

/** Whether nobody cut, emptied or shortened the log between two looks at it. */
function isSameHistory(a: Survey, b: Survey): boolean {
  const key = ({ manifest, files }: Survey) =>
    [
      manifest.logId,
      manifest.firstIndex,
      manifest.epochs.at(-1)!.id,
      files[0]?.id,
      files.at(-1)?.header.epoch.id,
    ].join()
  return key(a) === key(b)
}

const LOOKS = 10
const LOOK_INTERVAL_MS = 100

/** Leaves out the torn end that a living writer is just about to finish: one whose files change while they are watched. */
async function withoutUnderWay(
  directory: string,
  { survey, report }: Examined,
  config: VerifyConfig,
): Promise<Finding[]> {
  const { findings } = report
  const torn = findings.find(({ kind }) => kind === 'torn')
  if (torn === undefined || (await livingHolder(config.fs, `${directory}/${LOCK_NAME}`)) === undefined) return findings
  const before = await fingerprint(survey, torn, config.fs)
  for (let look = 0; look < LOOKS; look++) {
    config.options.signal?.throwIfAborted()
    await config.pause(LOOK_INTERVAL_MS)
    if ((await fingerprint(survey, torn, config.fs)) !== before) return findings.filter(finding => finding !== torn)
  }
  return findings
}

/** Changes when a writer is at work: the mark, the names, and the bytes where the log ended. */
async function fingerprint({ directory, manifest }: Survey, torn: Finding, fs: FileSystem): Promise<string> {
  const mark = await readWatermark(fs, directory, manifest.logId)
  const { segments } = await readCatalog(fs, directory)
  if ((await fs.stat(torn.segment!)) === undefined) return 'removed'
  const file = await fs.open(torn.segment!, 'read')
  try {
    const bytes = Buffer.alloc(sizes.fingerprintBytes)
    const length = await readFully(file, bytes, bytes.length, torn.offset!)
    return JSON.stringify([mark, segments, await file.size(), crc32(bytes, 0, length)])
  } finally {
    await file.close()
  }
}
