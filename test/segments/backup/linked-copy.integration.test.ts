import { linkSync, mkdirSync, readdirSync, rmSync, statSync, unlinkSync } from 'node:fs'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import type { Wal } from '../../../src/common/types/log.js'
import { expectToolsAgree } from '../../helpers/agreement.js'
import { closeAfterEach, openLogWithDefaults } from '../../helpers/open-log.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

let base: string
beforeEach(() => {
  base = tempDirectory('linked')
})
afterEach(async () => {
  await expectToolsAgree(original())
  await expectToolsAgree(copy())
  rmSync(base, { recursive: true, force: true })
})
const keep = closeAfterEach()
const original = () => join(base, 'original')
const copy = () => join(base, 'copy')

/** Copies a directory like `cp -al` or `rsync --link-dest`. */
function linkAll(from: string, to: string): void {
  mkdirSync(to)
  for (const name of readdirSync(from)) {
    const [a, b] = [join(from, name), join(to, name)]
    if (statSync(a).isDirectory()) linkAll(a, b)
    else linkSync(a, b)
  }
}

async function contentOf(wal: Wal<string>): Promise<string[]> {
  const found: string[] = []
  for await (const { data } of wal.replay()) found.push(data)
  return found
}

describe.each(['binary', 'ndjson'] as const)('a hard-linked copy of a closed log with format %s', format => {
  const open = openLogWithDefaults({ format })

  beforeEach(async () => {
    const wal = await open(original())
    await wal.appendBatch(['one', 'two', 'three'])
    const consumer = wal.consumer('view')
    await consumer.seek(3)
    await consumer.checkpoint()
    await wal.close()
    linkAll(original(), copy())
  })

  it.each([
    ['the copy', copy, original],
    ['the log', original, copy],
  ])('leaves the other directory unchanged when %s is written to', async (_which, written, other) => {
    const wal = await open(written())
    await wal.append('four')
    await wal.rotate()
    await wal.append('five')
    const consumer = wal.consumer('view')
    await consumer.seek(6)
    await consumer.checkpoint()
    await wal.close()
    const left = await open(other())
    expect(await contentOf(left)).toEqual(['one', 'two', 'three'])
    expect(left.consumers()).toMatchObject([{ name: 'view', checkpointIndex: 2 }])
    expect(await left.append('its own')).toBe(4)
    // The lock file is shared too, so only one can be open at a time.
    await left.close()
    const again = keep(await open(written()))
    expect(await contentOf(again)).toEqual(['one', 'two', 'three', 'four', 'five'])
  })

  it('can be written concurrently with the original once it has its own lock file', async () => {
    unlinkSync(join(copy(), 'lock'))
    const [one, other] = [await open(original()), await open(copy())]
    for (const n of [1, 2, 3]) {
      await one.append(`log ${n}`)
      await other.append(`copy ${n}`)
    }
    await one.close()
    await other.close()
    expect(await contentOf(keep(await open(original())))).toEqual(['one', 'two', 'three', 'log 1', 'log 2', 'log 3'])
    expect(await contentOf(keep(await open(copy())))).toEqual(['one', 'two', 'three', 'copy 1', 'copy 2', 'copy 3'])
  })
})
