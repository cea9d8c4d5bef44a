import { Readable, type Writable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { expectTypeOf, test } from 'vitest'
import type { Wal, WalWritable } from '../../src/index.js'

type Order = { id: number }

test('write() and end() take what `input` says', () => {
  const typed = (wal: Wal<Order>) => {
    wal.writable().write({ id: 1 })
    wal.writable({ producer: { id: 'p', sequence: order => order.id } }).end({ id: 1 }, () => {})
    wal.writable({ input: 'lines' }).end('{"id":1}\n', 'utf8')
    wal.writable({ input: 'entry' }).write({ data: { id: 1 }, key: 'k' })
    wal.writable({ input: 'batch' }).write([{ id: 1 }])
    wal.writable().end(() => {})

    // @ts-expect-error
    wal.writable().write({ di: 1 })
    // @ts-expect-error
    wal.writable({ key: 'k' }).end('{"id":1}')
    // @ts-expect-error
    wal.writable({ onInvalid: error => error.code }).write(1)
    // @ts-expect-error
    wal.writable({ input: 'lines' }).write({ id: 1 })
    // @ts-expect-error
    wal.writable({ input: 'entry' }).write({ id: 1 })
    // @ts-expect-error
    wal.writable({ input: 'batch' }).write({ id: 1 })
  }
  expectTypeOf(typed).toBeFunction()
})

test('a typed stream still fits where Node.js expects a Writable', () => {
  const typed = async (wal: Wal<Order>) => {
    await pipeline(Readable.from([{ id: 1 }]), wal.writable())
    Readable.from([{ id: 1 }]).pipe(wal.writable())
    return [wal.writable(), wal.writable(), wal.writable()] satisfies [Writable, NodeJS.WritableStream, WalWritable]
  }
  expectTypeOf(typed).toBeFunction()
})

test('uniqueBy gets the fields of the input, and newestBy those that a reader gets', () => {
  type Input = { Shop: string; number: unknown; time: unknown; region?: string }
  type Output = { shop: string; number: number; time: Date; region: string }
  type Form<Id> = { type: 'one'; id: Id } | { type: 'many'; ids: Id[] }
  type Json = string | Json[] | { [name: string]: Json }
  const nested = {} as Wal<{ body: Json }>
  const union = {} as Wal<Form<number>, Form<unknown>>
  const typed = <T>(wal: Wal<Output, Input>, generic: Wal<T>, idOf: (record: T) => string) => {
    wal.writable({ uniqueBy: row => [row.Shop, row.number, row.time, row.region ?? null], newestBy: row => row.shop })
    wal.writable({ input: 'entry', uniqueBy: ({ data }) => data.number, newestBy: row => row.time })
    generic.writable({ uniqueBy: idOf, newestBy: idOf })
    union.writable({ uniqueBy: row => (row.type === 'one' ? row.id : row.ids) })
    nested.writable({ uniqueBy: row => JSON.stringify(row.body) })

    // @ts-expect-error
    wal.writable({ uniqueBy: row => row.shop })
    // @ts-expect-error
    wal.writable({ uniqueBy: row => [row.Shop, row.region] })
    // @ts-expect-error
    wal.writable({ uniqueBy: row => row.Shop, newestBy: row => row.Shop })
  }
  expectTypeOf(typed).toBeFunction()
})
