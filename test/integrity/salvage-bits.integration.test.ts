// A salvage parses entries before it can check them, so every field that it reads may be wrong.
import { describe, expect, it } from 'vitest'
import { allocateMemory } from '../../src/codec/bytes/memory.js'
import { createFormat } from '../../src/codec/create-format.js'
import { walkEntries } from '../../src/integrity/salvage.js'
import { auditContent } from '../../src/segments/reading/audit.js'
import type { Walk } from '../../src/segments/reading/window.js'
import type { BytesWal } from '../helpers/open-log.js'
import { closedImage } from '../helpers/segments/image.js'

async function fillWithEveryField(wal: BytesWal): Promise<void> {
  await wal.append('{"a":1}', { key: 'é"', headers: { h: '}\\' }, term: 3 })
  await wal.appendBatch([Buffer.from([0xff, 0]), ''], { producer: { id: 'p', sequence: 7 } })
  await wal.appendBatch([], { producer: { id: 'p', sequence: 8 } })
  const transaction = wal.transaction()
  transaction.append('1', { key: 'k' })
  await transaction.commit()
  await wal.deleteKey('k', '')
}

function run<Result>(bytes: Buffer, walk: Walk<Result>): Result {
  let step = walk.next()
  while (!step.done) {
    const { offset, length } = step.value
    const memory = allocateMemory(length)
    step = walk.next({ ...memory, start: offset, length: bytes.copy(memory.bytes, 0, offset, offset + length) })
  }
  return step.value
}

describe.each(['binary', 'ndjson'] as const)('a salvage of a segment, format %s', name => {
  it('loses at most two entries and changes none, whichever bit is flipped', async () => {
    const { files, segments } = await closedImage(fillWithEveryField, name)
    const path = segments[0]!
    const bytes = Buffer.from(files.get(path)!)
    const start = createFormat(name, '').decodeHeader(bytes.subarray(0, 4096))
    if (start.kind !== 'ok') throw new Error(start.kind)
    const { header, contentStart } = start
    const format = createFormat(name, header.logId)
    const range = { firstIndex: 1, lastIndex: 5 }
    const source = { path, header, maxEntryBytes: 1000, offset: contentStart, end: bytes.length, ...range }

    const salvage = () => {
      const kept: string[] = []
      const walk = walkEntries(format, { kind: 'entries', ...source }, range, found => {
        if ('entries' in found) kept.push(...found.entries.map(entry => JSON.stringify(entry)))
      })
      run(bytes, walk)
      return kept
    }
    const intact = salvage()
    expect(intact).toHaveLength(5)

    for (let bit = contentStart * 8; bit < bytes.length * 8; bit++) {
      bytes[bit >> 3]! ^= 1 << (bit & 7)
      const { corruptions } = run(bytes, auditContent(format, header, { contentStart, limit: bytes.length }))
      const kept = salvage()
      // A line also needs the newline before it.
      if (corruptions.length === 0 || kept.length < 3 || kept.some(entry => !intact.includes(entry)))
        throw new Error(`bit ${bit}: ${corruptions.length} corrupt ranges, and kept ${kept}`)
      bytes[bit >> 3]! ^= 1 << (bit & 7)
    }
  })
})
