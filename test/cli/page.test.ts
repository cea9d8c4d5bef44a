import { readFileSync } from 'node:fs'
import { beforeAll, describe, expect, it } from 'vitest'
import { PAGE, page } from '../../scripts/docs/cli.mjs'
import { assertBuildIsFresh } from '../helpers/project.js'

beforeAll(assertBuildIsFresh)

describe('docs/reference/cli.md', () => {
  it('is what `npm run docs:cli` makes of the commands now', () => {
    expect(page()).toBe(readFileSync(PAGE, 'utf8'))
  })
})
