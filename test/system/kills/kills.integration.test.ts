import { rmSync } from 'node:fs'
import { beforeAll, describe, expect, it } from 'vitest'
import { openWal } from '../../../src/index.js'
import { runNode } from '../../helpers/process.js'
import { assertBuildIsFresh, fromRoot, projectRoot, tsc } from '../../helpers/project.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { IS_SOAK } from '../../helpers/tier.js'
import type { Progress } from './log/ledger.js'
import { buildPayload } from './log/payload.js'
import { verifyLog } from './log/verify.js'

const SEED = 7

describe('a program killed with SIGKILL', () => {
  beforeAll(async () => {
    assertBuildIsFresh()
    const compiler = tsc('-p', fromRoot('test/system/kills/tsconfig.json'))
    expect(await runNode(compiler, { cwd: projectRoot, timeoutMs: 50_000 })).toEqual({ ended: 0, output: '' })
  })

  /** The driver exits with an error at the first violation. Returns its summary. */
  async function kill(workload: string, rounds: number, ...options: string[]): Promise<string> {
    const args = [fromRoot('build/kills/main.js'), workload, '--rounds', `${rounds}`, ...options]
    const { ended, output } = await runNode(args, { cwd: projectRoot, timeoutMs: 110_000 })
    expect(ended, output).toBe(0)
    expect(output).toContain(`: ${rounds} kills;`)
    return output
  }

  it.each([
    [IS_SOAK ? 50 : 20, 'binary'],
    [10, 'ndjson'],
  ])('loses no acknowledged entry and gains no phantom entry in %i rounds, format %s', async (rounds, format) => {
    expect(await kill('log', rounds, '--format', format)).toMatch(/ [1-9]\d* entries acknowledged/)
  })

  it.each([
    ['a random time', 5, []],
    ['each store write', 10, ['--at-requests']],
  ])('restores everything shipped after a kill at %s', async (_, rounds, options) => {
    expect(await kill('archive', rounds, '--seed', '7', ...options)).toMatch(/ [1-9]\d* entries compared/)
  })

  it('delivers every entry in order at least once, and exactly once to a view that stores the position', async () => {
    expect(await kill('consumers', 10)).toMatch(/ [1-9]\d* entries acknowledged/)
  })
})

/** The ledger of a round in which entries 1 to 5 were appended and acknowledged. */
const complete: Progress = { opened: 0, attempted: 5, acknowledged: 5, truncating: 0, truncated: 0 }
const single = (index: number, round = 1) =>
  buildPayload({ seed: SEED, round, index, batchFirst: index, batchCount: 1 })
const inBatch = (index: number, batchFirst: number, batchCount: number) =>
  buildPayload({ seed: SEED, round: 1, index, batchFirst, batchCount })

async function verify(payloads: readonly (Buffer | string)[], rounds: Record<number, Progress> = { 1: complete }) {
  const directory = tempDirectory('kill9')
  try {
    const wal = await openWal(directory)
    await wal.appendBatch(payloads)
    await wal.close()
    const progress = new Map(Object.entries(rounds).map(([round, one]) => [Number(round), one]))
    return await verifyLog(directory, SEED, progress)
  } finally {
    rmSync(directory, { recursive: true })
  }
}

describe('the SIGKILL verifier', () => {
  const five = [single(1), inBatch(2, 2, 3), inBatch(3, 2, 3), inBatch(4, 2, 3), single(5)]

  it('accepts an intact log', async () => {
    expect(await verify(five)).toEqual({ firstIndex: 1, lastIndex: 5, entries: 5, recovered: false })
  })

  it.each([
    ['a lost entry', five.slice(0, 4), { 1: complete }, 'the log ends at 4; 5 had been acknowledged'],
    ['a phantom entry', [...five, single(6)], { 1: complete }, 'entry 6 was never written in round 1'],
    ['an entry from an unknown round', [single(1, 9)], { 1: { ...complete, acknowledged: 0 } }, 'in round 9'],
    [
      'an entry at the wrong index',
      [five[0]!, single(3), ...five.slice(2)],
      { 1: complete },
      'entry 2 was written as 3',
    ],
    ['altered content', [...five.slice(0, 4), `${single(5)}!`], { 1: complete }, 'entry 5 is not what was written'],
    ['half a batch at the end', five.slice(0, 3), { 1: { ...complete, acknowledged: 1 } }, 'the batch 2-4 ends at 3'],
    [
      'a batch without its end',
      [...five.slice(0, 3), single(4), single(5)],
      { 1: complete },
      'the batch 2-4 stops at 3',
    ],
    [
      'a batch without its start',
      [...five.slice(0, 1), single(2), ...five.slice(2)],
      { 1: complete },
      '2-4 begins at 3',
    ],
    ['a lost head truncation', five, { 1: { ...complete, truncating: 3, truncated: 3 } }, 'the log begins at 1'],
    [
      'a discarded entry that reappeared',
      five,
      { 1: { ...complete, acknowledged: 3 }, 2: { ...complete, opened: 3, attempted: 5, acknowledged: 5 } },
      'entry 4 is from round 1, but was acknowledged in round 2',
    ],
  ])('catches %s', async (_, payloads, rounds, message) => {
    await expect(verify(payloads, rounds)).rejects.toThrow(message)
  })
})
