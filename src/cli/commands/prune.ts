import { pruneArchive } from '../../extensions/ship/archive/prune.js'
import { bytesText } from '../../util/byte-size.js'
import { archiveAge } from '../support/parse.js'
import { print, printJson } from '../support/print.js'
import type { Context } from '../support/run.js'
import { openStore, readKey, type StoreOptions } from '../support/store.js'
import { plural } from '../support/text.js'

interface Options extends StoreOptions {
  maxAge: string
  dryRun?: boolean
  json?: boolean
}

export async function run([location]: [string], options: Options, context: Context): Promise<void> {
  const { dryRun, json } = options
  const report = await pruneArchive(openStore(location, options), {
    maxAgeMs: archiveAge('--max-age', options.maxAge)!,
    dryRun,
    encryptionKey: await readKey(options),
    signal: context.signal,
  })
  const summary = `${dryRun ? 'Would delete' : 'Deleted'} ${plural(report.objects, 'object')} (${bytesText(report.bytes)}). Oldest remaining restore point: ${new Date(report.oldestAt).toISOString()}`
  await (json ? printJson(report, context) : print(`${summary}\n`, context))
}
