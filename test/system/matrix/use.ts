// Compiled by types.mjs with each compiler version and module resolution mode.

import type { AppendOptions, Cursor, Entry, EntryStream, ReadOptions, Wal, WalFollower, WalOptions } from 'walrus-wal'
import { bytes, followWal, json, lines, openWal, WalError } from 'walrus-wal'
import { verifyWal } from 'walrus-wal/admin'
import { SimulatedFileSystem } from 'walrus-wal/testing'

export interface Order {
  id: string
}
export async function use(directory: string): Promise<string> {
  const wal: Wal<Order> = await openWal(directory, { encoding: json<Order>() })
  const index: number = await wal.append({ id: 'a' })
  const entry: Entry<Order> = await wal.get(index)
  const cursor: Cursor<Order> = wal.tail({ from: 'end' })
  for await (const each of cursor) {
    const id: string = each.data.id
    if (id === '') break
  }
  for await (const chunk of wal.replay().chunks()) {
    const first: number = chunk.firstIndex
    if (first < 0) break
  }
  const stream: EntryStream<Order> = wal.readable({ live: false })
  stream.pipe(wal.writable({ input: 'entry' }))
  wal.readable({ as: 'ndjson' }).pipe(process.stdout)
  wal.on('commit', ({ lastIndex }) => lastIndex.toFixed())
  const consumer = wal.consumer('mail')
  await consumer.run(entries => entries.length)
  const reader: WalFollower<Order> = await followWal(directory, { encoding: json<Order>() })
  const report = await verifyWal(directory, { fileSystem: new SimulatedFileSystem() })
  await reader.close()
  return entry.data.id + String(report.ok) + String(bytes().name) + String(lines().readable)
}
export function codeOf(error: unknown): string {
  return error instanceof WalError ? error.code : ''
}
/** Optional properties must accept undefined under exactOptionalPropertyTypes. */
export const options: WalOptions = {
  sync: undefined,
  segmentMaxBytes: undefined,
  rotation: { maxEntries: undefined, maxAgeMs: undefined, trigger: undefined },
  retention: { maxSegments: undefined, maxAgeMs: undefined },
  transaction: { timeoutMs: undefined },
  logger: undefined,
}
export const appendOptions: AppendOptions = { term: undefined, timestamp: undefined }
export const readOptions: ReadOptions<Order> = { from: undefined, to: undefined, signal: undefined, filter: undefined }
