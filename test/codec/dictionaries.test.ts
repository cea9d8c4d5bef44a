// Entries of structured() that contain objects without a prototype.
import { pipeline } from 'node:stream/promises'
import { expect, test } from 'vitest'
import { copyWal } from '../../src/extensions/admin/index.js'
import { openMemoryWal } from '../../src/extensions/testing/index.js'
import { type Encoding, structured } from '../../src/index.js'
import { walError } from '../helpers/waiting.js'

const bare = <Fields extends object>(fields: Fields): Fields => Object.assign(Object.create(null), fields)
const inner = structured()
const wrapping: Encoding<unknown> = {
  name: 'wrapping',
  encode: data => inner.encode(data),
  decode: stored => inner.decode(stored),
}

test.each([inner, wrapping])('$name reads a dictionary back without a prototype, at any place', async encoding => {
  await using wal = await openMemoryWal({ encoding })
  // The second value has too many objects for the quick check of the depth.
  for (const length of [1, 300]) {
    const list = Array.from({ length }, () => bare({ tea: 1 }))
    const index = await wal.append(bare({ list, map: new Map([[1, bare({ plain: {} })]]) }))

    const data = (await wal.get(index)).data as { list: object[]; map: Map<number, { plain: object }> }
    const objects = [data, data.list[0], data.list.at(-1), data.map.get(1), data.map.get(1)!.plain]
    expect(objects.map(Object.getPrototypeOf)).toEqual([null, null, null, null, Object.prototype])
  }
})

test('copyWal() keeps a dictionary without a prototype', async () => {
  await using from = await openMemoryWal({ encoding: inner })
  await using to = await openMemoryWal({ encoding: wrapping })
  await from.append(bare({ tea: 1 }))
  await copyWal(from, to)
  expect(Object.getPrototypeOf((await to.get(1)).data)).toBe(null)
})

test('a repeat is recognized if only one copy has a prototype', async () => {
  await using wal = await openMemoryWal({ encoding: structured<{ id: number }>() })
  await pipeline([{ id: 1 }, bare({ id: 1 }), bare({ id: 2 }), { id: 2 }], wal.writable({ uniqueBy: row => row.id }))
  expect(wal.lastIndex).toBe(2)
})

test.each([inner, { ...wrapping, encode: () => Buffer.of(1) }])(
  '$name counts the depth of dictionaries',
  async encoding => {
    await using wal = await openMemoryWal({ encoding })
    let value = bare({})
    for (let depth = 1; depth < 256; depth++) value = bare({ value })
    await wal.append(value)
    await walError(wal.append(bare({ value })), 'WAL_INVALID_ENTRY')
  },
)
