import { describe, expect, it } from 'vitest'
import { readProjectFile } from '../../helpers/project-files.js'
import { CONTROLS } from './controls.js'

describe("the simulator's negative controls", () => {
  it('each match exactly one place in the source', () => {
    const outdated = CONTROLS.filter(({ file, from }) => readProjectFile(file).split(from).length !== 2)
    expect(outdated.map(({ name, file }) => `${name} (${file})`)).toEqual([])
  })
})
