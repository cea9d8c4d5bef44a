import { resolve } from 'node:path'
import { createFormat } from '../codec/create-format.js'
import { nodeFileSystem } from '../file-system/node.js'
import { readCatalog, readManifest, readSegmentFiles } from '../segments/catalog/load.js'
import type { SegmentFile } from '../segments/model/segment.js'
import { type ScanReport, scanSegment } from '../segments/reading/scan.js'
import { drive } from '../segments/reading/window.js'
import { wholeNumber } from './parse.js'
import { print } from './print.js'
import { type Context, UsageError } from './run.js'
import { timeText } from './text.js'

interface DumpOptions {
  limit?: string
  json?: boolean
}

/** `walrus dump`: headers and commits as they lie in the files, without the data: what a bug report needs. */
export async function run(
  [directory, segment]: [string, string?],
  { limit, json = false }: DumpOptions,
  context: Context,
): Promise<void> {
  const path = resolve(directory)
  const id = wholeNumber('the segment', segment)
  let left = wholeNumber('--limit', limit) ?? Number.POSITIVE_INFINITY
  const manifest = await readManifest(nodeFileSystem, path)
  const format = createFormat(manifest.format, manifest.logId)
  const files = await readSegmentFiles(nodeFileSystem, path, format, await readCatalog(nodeFileSystem, path))
  const chosen = files.filter(file => id === undefined || file.id === id)
  if (chosen.length === 0) throw new UsageError(`there is no segment ${segment} in ${directory}`)
  await print(json ? `${JSON.stringify({ manifest })}\n` : `${fieldsText('manifest', manifest)}\n`, context)
  for (const file of chosen) {
    const opened = await nodeFileSystem.open(file.path, 'read')
    try {
      const report = await drive(opened, scanSegment(format, file.header, file))
      for (const line of framesOf(file, report, json)) if (left-- > 0) await print(`${line}\n`, context)
    } finally {
      await opened.close()
    }
  }
}

function* framesOf({ header, path }: SegmentFile, { commits, end, damage, provenEnd }: ScanReport, json: boolean) {
  yield json ? JSON.stringify({ path, header }) : fieldsText(path, header)
  for (const commit of commits) yield json ? JSON.stringify({ path, commit }) : fieldsText('  commit', commit)
  const last = { offset: end.offset, lastIndex: end.lastIndex, commitCrc: end.commitCrc, provenEnd, damage }
  yield json ? JSON.stringify({ path, end: last }) : fieldsText('  end', last)
}

/** `name key=value key=value`; checksums as they are written elsewhere, in hexadecimal. */
function fieldsText(name: string, fields: object): string {
  const parts = Object.entries(fields).map(([key, value]) => `${key}=${valueText(key, value)}`)
  return `${name} ${parts.join(' ')}`
}

function valueText(key: string, value: unknown): string {
  if (typeof value === 'number' && /crc$/i.test(key)) return value.toString(16).padStart(8, '0')
  if (typeof value === 'number' && /(timestamp|At)$/.test(key) && value > 0) return timeText(value)
  return typeof value === 'object' ? JSON.stringify(value) : String(value)
}
