import { restoreWal } from '../ship/restore.js'
import { run as runBackup } from './backup.js'
import { time, wholeNumber } from './parse.js'
import { note } from './print.js'
import { withProgress } from './progress.js'
import { type Context, UsageError } from './run.js'
import { isArchive, keyFrom, type StoreOptions, storeAt } from './store.js'
import { bytesText, plural } from './text.js'

interface Options extends StoreOptions {
  at?: string
  index?: string
  salvage?: boolean
  progress?: boolean
}

/** `walrus restore`: from an archive, to any moment, or from a backup, which is of one. */
export async function run([from, to]: [string, string], options: Options, context: Context): Promise<void> {
  const at = time('--at', options.at)
  const index = wholeNumber('--index', options.index)
  if (!(await isArchive(from))) {
    if (at === undefined && index === undefined && options.salvage !== true)
      return runBackup(['restore', from, to], options, context)
    throw new UsageError(
      `${from} is no archive: a backup is of one moment, so --at, --index and --salvage make no sense there`,
    )
  }
  const { signal, isTerminal } = context
  const { progress } = options
  const key = await keyFrom(options)
  const report = await withProgress('restoring', { isTerminal, progress }, onProgress =>
    restoreWal(storeAt(from, options), to, {
      signal,
      ...(at === undefined ? {} : { at }),
      ...(index === undefined ? {} : { index }),
      ...(options.salvage === undefined ? {} : { salvage: options.salvage }),
      ...(key === undefined ? {} : { key }),
      ...(onProgress === undefined ? {} : { onProgress }),
    }),
  )
  const { firstIndex, lastIndex, bytes, objects, lostRanges } = report
  for (const lost of lostRanges) note(`entries ${lost.firstIndex} to ${lost.lastIndex} are lost`)
  note(
    `${to}: ${plural(lastIndex - firstIndex + 1, 'entry', 'entries')} up to ${lastIndex}, ${bytesText(bytes)} of ${plural(objects, 'object')}`,
  )
  note(`Its first write begins a new epoch: who read beyond entry ${lastIndex} is told so.`)
}
