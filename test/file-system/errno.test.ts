import { expect, it } from 'vitest'
import { isNoSpace, isOutOfDescriptors } from '../../src/file-system/errno.js'

it('recognizes a full disk and descriptor exhaustion by their Windows error numbers', () => {
  expect(isNoSpace({ code: 'ENOSPC', errno: -4055 })).toBe(true)
  expect(isOutOfDescriptors({ code: 'EMFILE', errno: -4066 })).toBe(true)
  expect(isNoSpace({ code: 'EISDIR', errno: -4068 })).toBe(false)
})
