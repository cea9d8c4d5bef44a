import { beforeAll, describe, expect, it } from 'vitest'
import { runNode } from '../helpers/process.js'
import { assertBuildIsFresh, fromRoot, projectRoot, tsc } from '../helpers/project.js'

describe('the disk-loss drill', () => {
  beforeAll(async () => {
    assertBuildIsFresh()
    const compiler = tsc('-p', fromRoot('test/ship/drill/tsconfig.json'))
    expect(await runNode(compiler, { cwd: projectRoot, timeoutMs: 60_000 })).toEqual({ ended: 0, output: '' })
  })

  it.each([
    ['a random time', ['--rounds', '5', '--seed', '7'], '5 kills'],
    ['each store write', ['--at-requests', '5', '--seed', '7'], '10 kills'],
  ])('restores everything shipped after a kill at %s', async (_, options, expected) => {
    const program = fromRoot('build/drill/main.js')
    const { ended, output } = await runNode([program, ...options], { cwd: projectRoot, timeoutMs: 100_000 })
    expect(output).toContain(expected)
    expect(output).toMatch(/ [1-9]\d* entries compared/)
    expect(ended, output).toBe(0)
  })
})
