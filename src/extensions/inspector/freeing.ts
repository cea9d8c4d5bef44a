// The changes that free a full log. Each has a preview, and is refused if it would do anything else.

import { listFiles } from '../../checkpoints/checkpoint-directory.js'
import { LISTED, markedNames } from '../../checkpoints/marks.js'
import { holdKind } from '../../common/hold-kind.js'
import { internalsOf } from '../../common/internals.js'
import { listedConsumers } from '../../common/options.js'
import { type HoldReport, reportHolds } from '../../engine/hold-advice.js'
import { readHolds } from '../../file-backend/retention/stored-holds.js'
import { CONSUMERS_NAME } from '../../segments/model/name.js'
import { type Backlog, backlogOf } from '../admin/consumer-changes.js'
import type { TrimOptions, TrimReport } from '../admin/trim.js'
import { assertCanChange, type ChangeConfig } from './changes.js'
import { HttpError } from './http.js'
import type { InspectedLog } from './source.js'

const OUT_OF_DATE = 'The summary is out of date, so nothing was changed.'

/** Undefined for a follower on JetStream. A writer also knows the readers that have stored nothing yet. */
export async function listHolds({ fs, reader }: InspectedLog): Promise<{ holds: HoldReport[] | undefined }> {
  const own = internalsOf(reader)!.log.retention?.holds
  if (own === undefined) return { holds: fs && (await readHolds(fs, reader.directory)) }
  await own.refresh()
  return { holds: reportHolds(own.list('trim')) }
}

export async function previewDeletion(config: ChangeConfig, name: string): Promise<Backlog & { listed: string[] }> {
  await assertCanChange(config)
  const { log } = config
  // A name in retention.holdForConsumers that has never run has only a hold.
  const isNamed = (known: { name: string }) => known.name === name
  const exists = (await log.consumers()).some(isNamed) || (await listHolds(log)).holds?.some(isNamed)
  if (!exists || holdKind(name) === 'view') throw new HttpError(404, `There is no consumer '${name}'.`)
  return { ...(await backlogOf(log.reader, name)), listed: await listedNames(log) }
}

/** The names in `retention.holdForConsumers`. A follower on JetStream knows none. */
async function listedNames({ fs, reader }: InspectedLog): Promise<string[]> {
  const { retention } = internalsOf(reader)!.consumers
  if (retention !== undefined) return [...listedConsumers(retention)]
  return fs === undefined ? [] : markedNames(await listFiles(fs, `${reader.directory}/${CONSUMERS_NAME}`), LISTED)
}

export async function deleteConsumer(config: ChangeConfig, name: string, shownIndex: number): Promise<void> {
  await previewDeletion(config, name)
  await config.log.change!(async wal => {
    const { firstIndex } = await backlogOf(wal, name)
    if (firstIndex !== shownIndex)
      throw new HttpError(409, `${OUT_OF_DATE} The next entry of '${name}' is now ${firstIndex}.`)
    await wal.deleteConsumer(name)
  })
}

/** `before` is the first index that the preview showed. */
export async function confirmTrim(config: ChangeConfig, before: number): Promise<TrimReport> {
  const { firstIndex } = await trim(config, { before, dryRun: true })
  if (firstIndex !== before) throw new HttpError(409, `${OUT_OF_DATE} The log would start at entry ${firstIndex}.`)
  return trim(config, { before })
}

export async function trim(config: ChangeConfig, options: TrimOptions): Promise<TrimReport> {
  await assertCanChange(config)
  const { log } = config
  if (log.trim === undefined) throw new HttpError(403, 'Only "walrus-wal inspect" on a directory can delete segments.')
  return log.trim(options)
}
