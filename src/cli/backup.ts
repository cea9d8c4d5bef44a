import { WalError } from '../core/errors.js'
import type { BackupReport } from '../core/types.js'
import { verifyWal } from '../integrity/verify.js'
import { openWriter } from './open.js'
import { note } from './print.js'
import { withProgress } from './progress.js'
import { type Context, UsageError } from './run.js'
import { bytesText, plural } from './text.js'

/** `walrus backup` and `walrus restore`: both copy a log that nobody writes, and only what is whole. */
export async function run(
  [verb, from, to]: ['backup' | 'restore', string, string],
  { progress }: { progress?: boolean },
  { signal, isTerminal }: Context,
): Promise<void> {
  const shown = { isTerminal, progress }
  const { findings } = await withProgress('verifying', shown, onProgress =>
    verifyWal(from, { signal, ...(onProgress === undefined ? {} : { onProgress }) }),
  )
  const damage = findings.find(({ kind }) => kind !== 'torn' && kind !== 'gap')
  if (damage !== undefined) throw new UsageError(`${from} is damaged: ${damage.message} See walrus verify ${from}.`)
  const report = await withProgress('copying', shown, onProgress => copy(from, to, { signal, onProgress }))
  note(`${to}: ${plural(report.lastIndex - report.firstIndex + 1, 'entry', 'entries')}, ${bytesText(report.bytes)}`)
  if (verb === 'restore')
    note(`Its first write begins a new epoch: who read beyond entry ${report.lastIndex} is told so.`)
}

async function copy(
  from: string,
  to: string,
  { signal, onProgress }: { signal: AbortSignal; onProgress: Parameters<Parameters<typeof withProgress>[2]>[0] },
): Promise<BackupReport> {
  const wal = await openWriter(from).catch(error => {
    if (!(error instanceof WalError) || error.code !== 'WAL_LOCKED') throw error
    throw new UsageError(`${error.message} A log that is being written is copied by its writer: wal.backup('${to}').`)
  })
  try {
    return await wal.backup(to, { signal, ...(onProgress === undefined ? {} : { onProgress }) })
  } finally {
    await wal.close()
  }
}
