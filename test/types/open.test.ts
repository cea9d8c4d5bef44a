import { expectTypeOf, test } from 'vitest'
import { type SharedWal, shareWal } from '../../src/extensions/shared/index.js'
import { bytes, followWal, json, openWal, type Wal, type WalFollower } from '../../src/index.js'

type Order = { item: string }

test('a log is opened with the type arguments of Wal', () => {
  const typed = async () => {
    expectTypeOf(await openWal<Order>('log', { encoding: json() })).toEqualTypeOf<Wal<Order>>()
    expectTypeOf(await followWal<Order>('log', { encoding: json() })).toEqualTypeOf<WalFollower<Order>>()
    expectTypeOf(await shareWal<Order>('log', { encoding: json() })).toExtend<SharedWal<Order>>()
    expectTypeOf(await openWal<Buffer, string>('log', { encoding: bytes() })).toEqualTypeOf<Wal<Buffer, string>>()
    expectTypeOf(await openWal('log', { encoding: bytes() })).toEqualTypeOf<Wal<Buffer, Uint8Array | string>>()
  }
  expectTypeOf(typed).toBeFunction()
})

test('the types that are derived from openWal() are those without an encoding', () => {
  expectTypeOf<Awaited<ReturnType<typeof openWal>>>().toEqualTypeOf<Wal<Buffer, Uint8Array | string>>()
  expectTypeOf<{ sync: 'never' }>().toExtend<Parameters<typeof openWal>[1]>()
  expectTypeOf({ encoding: json() }).not.toExtend<Parameters<typeof openWal>[1]>()
})
