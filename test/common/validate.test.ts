import { describe, expect, test } from 'vitest'
import { WalError } from '../../src/common/errors.js'
import { fromRule } from '../../src/common/position.js'
import { checkOptions, oneOf, rules } from '../../src/common/validate.js'

const check =
  (value: unknown, rule: (typeof rules)[keyof typeof rules] = rules.count) =>
  () =>
    checkOptions('call()', { name: value }, { name: rule })

describe('checkOptions', () => {
  test('rejects an unknown option and lists the valid ones', () => {
    const unknown = () => checkOptions<unknown>('call()', { nmae: 1 }, { name: rules.count, other: rules.boolean })
    expect(unknown).toThrow(
      new WalError('WAL_INVALID_OPTION', "call() has no option 'nmae'. Valid options: name, other"),
    )
    expect(() => checkOptions<unknown>('call()', { toString: 1 }, {})).toThrow(/no option 'toString'/)
  })

  test('reports the option, rule and value for an invalid value', () => {
    const message = "Option 'name' of call() must be an integer of 1 or more, got 0"
    expect(check(0)).toThrow(new WalError('WAL_INVALID_OPTION', message))
  })

  test.each([['text'], [null], [[]], [{}], [Symbol('s')], [() => 1], [Object.create(null)]])(
    'throws ERR_INVALID_ARG_TYPE for %o',
    value => {
      expect(check(value)).toThrow(expect.objectContaining({ name: 'TypeError', code: 'ERR_INVALID_ARG_TYPE' }))
    },
  )

  test('treats undefined as absent', () => {
    expect(check(undefined)).not.toThrow()
    expect(() => checkOptions('call()', undefined, {})).not.toThrow()
    expect(() => checkOptions('call()', null, {})).toThrow(TypeError)
    expect(() => checkOptions<unknown>('call()', 5, {})).toThrow(TypeError)
  })

  test.each([
    ['start'],
    ['end'],
    [1],
    [-1],
    [{ timestamp: 0.5 }],
    [{ timestamp: new Date(0) }],
    [{ timestamp: { epochMilliseconds: 1 } }],
  ])('accepts from: %o', from => {
    expect(check(from, fromRule)).not.toThrow()
  })

  test.each([
    ['middle'],
    [1.5],
    [Number.NaN],
    [{ timestamp: Number.NaN }],
    [{ timestamp: new Date('never') }],
    [{ timestamp: { epochMilliseconds: Number.NaN } }],
  ])('rejects from: %o', from => {
    expect(check(from, fromRule)).toThrow(expect.objectContaining({ code: 'WAL_INVALID_OPTION' }))
  })

  test.each([
    [null],
    [{}],
    [{ timestamp: '1' }],
    [{ timestamp: 1, index: 1 }],
    [new Date(0)],
    [{ timestamp: {} }],
    [{ timestamp: null }],
    [{ timestamp: { epochMilliseconds: 1n } }],
  ])('from: %o is a TypeError', from => {
    expect(check(from, fromRule)).toThrow(TypeError)
  })

  test('accepts an AbortSignal but not an AbortController', () => {
    expect(check(new AbortController().signal, rules.signal)).not.toThrow()
    expect(check(new AbortController(), rules.signal)).toThrow(TypeError)
  })

  test('oneOf() accepts only the listed strings', () => {
    const rule = { name: oneOf('data', 'entry') }
    expect(() => checkOptions('call()', { name: 'entry' }, rule)).not.toThrow()
    expect(() => checkOptions('call()', { name: 'row' }, rule)).toThrow(/must be 'data' or 'entry', got 'row'/)
    expect(() => checkOptions('call()', { name: 1 }, rule)).toThrow(TypeError)
  })
})
