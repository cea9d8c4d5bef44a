// Whatever history the run has left in the log, an export has the entries of a replay, which takes another route.
import { text } from 'node:stream/consumers'
import { isDeepStrictEqual } from 'node:util'
import type { Service } from '../service.js'

/** Needs a log at rest. */
export async function checkExport(service: Service): Promise<void> {
  const { wal, run } = service
  const replayed = await service.attempt('replay', () => wal.replay().toArray())
  const exported = await service.attempt('export', () => text(wal.readable({ as: 'ndjson', live: false })))
  if (replayed === undefined || exported === undefined) return

  const expected = replayed.value.map(entry => JSON.parse(JSON.stringify(entry)))
  const lines = exported.value.split('\n').slice(0, -1)
  const wrong = lines.findIndex((line, position) => !isDeepStrictEqual(JSON.parse(line), expected[position]))
  if (wrong >= 0) run.alarm('safety:export-differs', lines[wrong])
  else if (lines.length < expected.length) run.alarm('safety:export-ends-early')
}
