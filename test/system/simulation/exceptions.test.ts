import { describe, expect, it } from 'vitest'
import { projectFiles, readProjectFile } from '../../helpers/project-files.js'
import { EXCEPTIONS } from './exceptions.js'

/** Joins the lines of a page or a docstring. */
const unwrap = (text: string) => text.replace(/\s*\n\s*(\* )?/g, ' ')

describe('the exceptions of the oracles', () => {
  it('cite sentences that the documentation contains', () => {
    const missing = Object.entries(EXCEPTIONS).filter(
      ([, [file, sentence]]) => !unwrap(readProjectFile(file)).includes(sentence),
    )
    expect(missing).toEqual([])
  })

  it('are all in use', () => {
    const sources = projectFiles().filter(path => /^test\/system\/simulation\/.*\/.*\.ts$/.test(path))
    const code = sources.map(readProjectFile).join('\n')
    expect(Object.keys(EXCEPTIONS).filter(name => !new RegExp(`'${name}'|\\b${name}: `).test(code))).toEqual([])
  })
})
