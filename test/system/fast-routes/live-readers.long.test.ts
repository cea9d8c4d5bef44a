/* Live readers share the parsed entries of a commit. None may see what another has done to its own. */
import type { Readable } from 'node:stream'
import { expect, test } from 'vitest'
import { type Entry, json } from '../../../src/index.js'
import fc from '../../helpers/fast-check.js'
import { openLog } from '../../helpers/open-log.js'
import { turns } from '../../helpers/waiting.js'
import { entries } from './inputs.js'

/** No overload of readable() takes their union. */
const FORMS = ['sse', 'ndjson', 'entries'] as 'sse'[]

/** A bare number is not plain JSON, so it interrupts a run of lines. */
const inputs = fc
  .tuple(entries, fc.nat(3))
  .map(([entry, n]) => ({ ...entry, data: n === 0 ? n : { text: entry.data } }))
const batches = fc.array(fc.array(inputs, { minLength: 1, maxLength: 5 }), { minLength: 3, maxLength: 6 })

function overwrite(entry: Entry<unknown>): true {
  for (const target of [entry.headers, entry.data, entry].map(Object))
    for (const name of Object.keys(target)) if (name !== 'index') Reflect.set(target, name, 'overwritten')
  return true
}

async function contentOf(reader: Readable, turnsPerItem = 0): Promise<string> {
  let content = ''
  for await (const item of reader) {
    content += Buffer.isBuffer(item) ? item.toString('latin1') : JSON.stringify(Object.entries(item).sort())
    if (Buffer.isBuffer(item)) item.fill(0)
    else overwrite(item)
    await turns(turnsPerItem)
  }
  return content.replaceAll(/^: .*?\n\n/gms, '')
}

test.each(['binary', 'ndjson'] as const)('live readers deliver what a lone one does (%s)', async format => {
  const property = fc.asyncProperty(fc.tuple(batches, batches), async rounds => {
    await using wal = await openLog(undefined, { encoding: json(), format, rotation: { maxEntries: 12 } })
    // It keeps the caches alive across the truncation.
    await using _idle = wal.tail()
    for (const round of rounds) {
      const range = { from: wal.lastIndex + 1, to: wal.lastIndex + round.flat().length }
      const overwriting = contentOf(wal.readable({ as: 'sse', ...range, filter: overwrite }))
      const reads = FORMS.map(as =>
        Promise.all([
          contentOf(wal.readable({ as, ...range })),
          contentOf(wal.readable({ as, ...range })),
          contentOf(wal.readable({ as, ...range, highWaterMark: 1 }), 2),
        ]),
      )
      for (const batch of round) await wal.appendEntries(batch)
      await Promise.all([overwriting, ...reads])

      for (const [i, as] of FORMS.entries()) {
        const alone = await contentOf(wal.readable({ as, ...range, live: false, filter: () => true }))
        expect(await reads[i]).toEqual([alone, alone, alone])
      }
      await wal.truncateAfter(range.to - 1)
    }
  })
  await fc.assert(property, { numRuns: 4 })
})
