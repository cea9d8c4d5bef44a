// Whatever history the run has left in the log, a replay has the entries of the model, and an export those of a replay.
import { text } from 'node:stream/consumers'
import { isDeepStrictEqual } from 'node:util'
import type { Service } from '../service.js'
import { checkRead } from './readers.js'

/** Needs a log at rest. */
export async function checkExport(service: Service): Promise<void> {
  const { wal, run } = service
  await checkRead(service, wal, { way: 'iterator', request: { live: false, from: 'start' } })
  const replayed = await service.attempt('replay', () => wal.replay().toArray())
  const exported = await service.attempt('export', () => text(wal.readable({ as: 'ndjson', live: false })))
  if (replayed === undefined || exported === undefined) return

  const expected = replayed.value.map(entry => JSON.parse(JSON.stringify(entry)))
  const lines = exported.value.split('\n').slice(0, -1)
  const wrong = lines.findIndex((line, position) => !isDeepStrictEqual(JSON.parse(line), expected[position]))
  if (wrong >= 0) run.alarm('safety:export-differs', lines[wrong])
  else if (lines.length < expected.length) run.alarm('safety:export-ends-early')
}
