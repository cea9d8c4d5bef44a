import { rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterEach, describe, expect, it } from 'vitest'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { checkJournal } from './consumers/journal.js'

const directory = tempDirectory('journal')
const path = join(directory, 'journal')

function check(lines: string[], matches: (index: number) => boolean = () => true) {
  writeFileSync(path, lines.join('\n'))
  return checkJournal(path, matches)
}

describe('checkJournal()', () => {
  afterEach(() => rmSync(path, { force: true }))

  it('accepts redelivery after a restart or failure', () => {
    expect(check(['again', '1 2 3', '4', 'again', '3 4 5', 'again', '6'])).toEqual({ last: 6, delivered: 8 })
    expect(check(['again', '3 6', 'again', '6 9'], index => index % 3 === 0)).toEqual({ last: 9, delivered: 4 })
    expect(checkJournal(path + path, () => true)).toEqual({ last: 0, delivered: 0 })
  })

  it.each([
    [['again', '1 2', '4'], 'entry 4 came after 2: entries were skipped'],
    [['again', '1 2', 'again', '4'], 'entry 4 came after 2: entries were skipped'],
    [['again', '2'], 'entry 2 came after 0: entries were skipped'],
    [['again', '1 2', '2 3'], 'entry 2 came after 2'],
    [['again', '1 2 3', 'again', '1 3'], 'entry 3 came after 1'],
  ])('rejects %j', (lines, message) => {
    expect(() => check(lines)).toThrow(message)
  })

  it('rejects an entry that the filter excludes', () => {
    expect(() => check(['again', '3 4'], index => index % 3 === 0)).toThrow('entry 4 was delivered despite the filter')
  })
})
