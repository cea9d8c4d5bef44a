import { expect, it } from 'vitest'
import { LruMap } from '../../src/util/lru-map.js'
import fc from '../helpers/fast-check.js'

it('behaves like a Map whose keys move to the end when they are used', () => {
  const keys = [0, 1, 2, 3, 4]
  const operation = fc.constantFrom('set', 'set', 'set', 'set', 'get', 'get', 'delete', 'evict', 'clear')
  const steps = fc.array(fc.tuple(operation, fc.constantFrom(...keys), fc.nat()), { minLength: 30 })

  fc.assert(
    fc.property(steps, steps => {
      const [map, model] = [new LruMap<number, number>(), new Map<number, number>()]
      for (const [operation, key, value] of steps) {
        if (operation === 'set') {
          map.set(key, value)
          model.delete(key)
          model.set(key, value)
        } else if (operation === 'get') {
          const expected = model.get(key)
          expect(map.get(key)).toBe(expected)
          if (model.delete(key)) model.set(key, expected!)
        } else if (operation === 'clear') {
          map.clear()
          model.clear()
        } else {
          const deleted = operation === 'evict' ? map.oldestKey! : key
          map.delete(deleted)
          model.delete(deleted)
        }

        expect(keys.map(key => map.peek(key))).toEqual(keys.map(key => model.get(key)))
        expect([map.size, map.oldestKey]).toEqual([model.size, [...model.keys()][0]])
      }
    }),
  )
})
