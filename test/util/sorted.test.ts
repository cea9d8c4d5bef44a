import { expect, test } from 'vitest'
import { sortedDistinct } from '../../src/util/sorted.js'
import fc from '../helpers/fast-check.js'

test('sortedDistinct() equals sorting all pages and removing repeats', () => {
  const pages = fc.array(fc.uniqueArray(fc.string({ unit: fc.constantFrom('a', 'b', '😀', 'ｚ'), maxLength: 3 })))
  const property = fc.asyncProperty(pages, fc.constantFrom(0, 1, 5, 20, Infinity), async (pages, limit) => {
    const expected = [...new Set(pages.flat())].sort().slice(0, limit)
    async function* iterate() {
      yield* structuredClone(pages)
    }
    expect(await sortedDistinct(iterate(), limit)).toEqual(expected)
  })
  return fc.assert(property)
})
