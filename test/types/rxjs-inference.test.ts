import type { Observable } from 'rxjs'
import { expectTypeOf, test } from 'vitest'
import type { Entry, Wal } from '../../src/core/types.js'
import { observe } from '../../src/streams/rxjs/index.js'

declare const wal: Wal<{ a: number }>

test('observe() infers the argument and result types of project', () => {
  const typed = () => {
    expectTypeOf(observe(wal)).toEqualTypeOf<Observable<Entry<{ a: number }>>>()
    expectTypeOf(observe(wal, { live: false })).toEqualTypeOf<Observable<Entry<{ a: number }>>>()
    expectTypeOf(observe(wal, { project: entry => [entry.data.a] })).toEqualTypeOf<Observable<number>>()
    expectTypeOf(observe(wal, { project: async entry => `${entry.index}` })).toEqualTypeOf<Observable<string>>()
  }
  expectTypeOf(typed).toBeFunction()
})
