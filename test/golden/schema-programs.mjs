// The programs of write-schemas.mjs and schemas.test.ts. Each imports lines, and stores one request.
import { pipeline } from 'node:stream/promises'
import { z } from 'zod'

const n = z.number()
const ms = z.number().transform(seconds => seconds * 1000)
const dropping = z.object({ n })
const generating = z.object({ n, id: z.string().default(() => crypto.randomUUID()), s: z.coerce.string() })
const converting = z.object({ n, s: ms })
const renaming = z.object({ n, s: n }).transform(({ n, s }) => ({ n, seconds: s }))
const withUpcast = schema => ({ schema, upcast: stored => schema.parse(stored) })
const wrap = inner => ({ name: 'wrapped', encode: data => inner.encode(data), decode: bytes => inner.decode(bytes) })

/** Each takes the `json` of a release. */
export const ENCODINGS = {
  dropping: json => json({ schema: dropping }),
  generating: json => json({ schema: generating }),
  converting: json => json(withUpcast(converting)),
  renaming: json => json(withUpcast(renaming)),
  wrapped: json => wrap(json({ schema: dropping })),
}

const checking = z.object({ n, s: n })

/** A schema whose output cannot be stored must now only check, and leave the conversion to `upcast`. */
export const UPGRADED = {
  ...ENCODINGS,
  converting: json => json({ ...withUpcast(converting), schema: checking }),
  renaming: json => json({ ...withUpcast(renaming), schema: checking }),
}

const lines = numbers => numbers.map(n => `{"n":${n},"s":2,"unlisted":true}\n`)

export function importLines(wal, numbers) {
  return pipeline(lines(numbers), wal.writable({ input: 'lines', as: 'json', producer: { id: 'file' } }))
}

/** Resolves with whether the request was a duplicate. */
export async function sendRequest(wal, n) {
  const sink = wal.atomicWritable({ input: 'lines', as: 'json', idempotencyKey: 'request' })
  await pipeline(lines([n]), sink)
  return sink.duplicate
}

export async function readAll(wal) {
  return (await wal.replay().toArray()).map(({ data }) => data)
}
