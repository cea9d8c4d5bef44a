import { resolve } from 'node:path'
import { nodeFileSystem } from '../../file-system/node.js'
import { surveyLog } from '../../integrity/survey.js'
import type { SegmentFile } from '../../segments/model/segment.js'
import { openSegment } from '../../segments/reading/open-segment.js'
import { type ScanReport, scanSegment } from '../../segments/reading/scan.js'
import { runWalk } from '../../segments/reading/window.js'
import { escapeControls, escapeJson } from '../../util/printable.js'
import { withClosing } from '../../util/promises.js'
import { wholeNumber } from '../support/parse.js'
import { note, print } from '../support/print.js'
import { type Context, UsageError } from '../support/run.js'
import { timeText } from '../support/text.js'

interface DumpOptions {
  limit?: string
  json?: boolean
}

/** Prints the manifest, segment headers and commit headers, without payloads. Works on corrupt logs. */
export async function run(
  [directory, segment]: [string, string?],
  { limit, json = false }: DumpOptions,
  context: Context,
): Promise<void> {
  const path = resolve(directory)
  const id = wholeNumber('[segment]', segment)
  let left = wholeNumber('--limit', limit) ?? Number.POSITIVE_INFINITY
  const { manifest, isManifestRebuilt, format, files, findings } = await surveyLog(nodeFileSystem, path)
  for (const { message } of findings) note(`walrus-wal: ${message}`)
  const chosen = files.filter(file => id === undefined || file.id === id)
  if (chosen.length === 0)
    throw new UsageError(`no readable segment${id === undefined ? '' : ` with ID ${id}`} in ${directory}`)
  if (!isManifestRebuilt)
    await print(json ? `${toJson({ manifest })}\n` : `${fieldsText('manifest', manifest)}\n`, context)
  for (const file of chosen) {
    if (left <= 0) break
    await withClosing(await openSegment(nodeFileSystem, file.path), async opened => {
      const report = await runWalk(opened, scanSegment(format, file.header, file))
      for (const line of segmentLines(file, report, json)) if (left-- > 0) await print(`${line}\n`, context)
    })
  }
}

function* segmentLines(
  { header, path }: SegmentFile,
  { commits, end, corruption, provenEnd }: ScanReport,
  json: boolean,
) {
  yield json ? toJson({ path, header }) : fieldsText(path, header)
  for (const commit of commits) yield json ? toJson({ path, commit }) : fieldsText('  commit', commit)
  const last = { offset: end.offset, lastIndex: end.lastIndex, commitCrc: end.commitCrc, provenEnd, corruption }
  yield json ? toJson({ path, end: last }) : fieldsText('  end', last)
}

/** Formats a record as `name key=value ...`. */
function fieldsText(name: string, fields: object): string {
  const parts = Object.entries(fields).map(([key, value]) => `${key}=${valueText(key, value)}`)
  return escapeControls(`${name} ${parts.join(' ')}`)
}

function toJson(record: unknown): string {
  return escapeJson(JSON.stringify(record, (_, value) => (typeof value === 'bigint' ? String(value) : value)))
}

function valueText(key: string, value: unknown): string {
  if (typeof value === 'number' && /crc$/i.test(key)) return value.toString(16).padStart(8, '0')
  if (typeof value === 'number' && /([tT]imestamp|At)$/.test(key) && value > 0) return timeText(value)
  return typeof value === 'object' ? toJson(value) : String(value)
}
