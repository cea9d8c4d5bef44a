// Checks commands for strict serializability with Porcupine. HISTORY_SECONDS sets the length of each run with faults.
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { beforeAll, describe, expect, it } from 'vitest'
import { assertBuildIsFresh } from '../../helpers/project.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { IS_SOAK } from '../../helpers/tier.js'
import { check, MODES, type Operation, recordHistory } from './history.js'

const seconds = Number(process.env['HISTORY_SECONDS'] ?? (IS_SOAK ? 120 : 3))
/** A history is held in memory, so a long run is a series of shorter ones. */
const rounds = Math.ceil(seconds / 120)

/** What kills, pauses, closing, bursts and the workers' own abort signals may cause. */
const EXPECTED_ERRORS = ['WAL_OUTCOME_UNKNOWN', 'WAL_TIMEOUT', 'WAL_CLOSED', 'WAL_OVERLOADED', 'TimeoutError']
const EXPECTED_JETSTREAM_ERRORS = [...EXPECTED_ERRORS, 'WAL_FAILED', 'WAL_IO']

beforeAll(assertBuildIsFresh)

describe.each(MODES)('%s', mode => {
  const isJetStream = mode === 'call() over JetStream'

  async function recordAndCheck() {
    const recorded = await recordHistory({ mode, seconds: seconds / rounds })
    const { history, errorCounts, faultCounts, crashes } = recorded
    const verdict = check(history)
    const unknown = history.filter(({ isUnknown }) => isUnknown).length
    const summary = JSON.stringify({ mode, commands: history.length, unknown, faultCounts, errorCounts, verdict })
    if (IS_SOAK) process.stdout.write(`${summary}\n`)

    // A run cannot be repeated, so its history is the only evidence.
    if (verdict.illegal.length > 0) {
      const path = join(tempDirectory('illegal-history'), 'history.json')
      writeFileSync(path, JSON.stringify({ verdict, ...recorded }))
      process.stdout.write(`The history is saved in ${path}\n`)
    }

    expect(verdict, summary).toMatchObject({ illegal: [], undecided: [] })
    expect(crashes).toEqual([])
    expect(errorCounts['WAL_OVERLOADED']).toBeGreaterThan(0)
    const expectedErrors = isJetStream ? EXPECTED_JETSTREAM_ERRORS : EXPECTED_ERRORS
    expect(Object.keys(errorCounts).filter(error => !expectedErrors.includes(error))).toEqual([])
  }

  it.runIf(IS_SOAK || !isJetStream)('is strictly serializable while processes are killed and paused', async () => {
    for (let round = 0; round < rounds; round++) await recordAndCheck()
  })
})

describe.runIf(IS_SOAK)('a service with a defect (control)', () => {
  it.each([
    ['call()', 'no check of keys that are only read'],
    ['call()', 'runs twice'],
    ['call() over JetStream', 'runs twice'],
  ] as const)('is detected: %s, %s', async (mode, defect) => {
    const { history } = await recordHistory({ mode, seconds: 5, defect })
    expect(check(history).illegal).not.toEqual([])
  })

  it('is detected: an owner that is cut off does not confirm its answers', async () => {
    const defect = 'no confirmation of answers'
    const { history } = await recordHistory({ mode: 'call() over JetStream', seconds: 15, defect })
    expect(check(history).illegal).not.toEqual([])
  })
})

describe('the checker (control)', () => {
  const at = (calledAt: number, returnedAt: number, rest: Partial<Operation>): Operation => ({
    group: 0,
    calledAt,
    returnedAt,
    reads: [],
    writes: [],
    ...rest,
  })
  const sees = (key: number, hash: number) => ({ reads: [{ key, hash }] })
  const adds = (key: number, value: number) => ({ writes: [{ key, value }] })
  const unknownWrite = at(1, 2, { ...adds(0, 7), isUnknown: true })

  it.each<[string, Operation[]]>([
    ['a read that overlaps a write', [at(1, 4, adds(0, 7)), at(2, 3, sees(0, 0))]],
    ['an unknown outcome that is stored late', [unknownWrite, at(3, 4, sees(0, 0)), at(5, 6, sees(0, 7))]],
    ['an unknown outcome that is not stored', [unknownWrite, at(3, 4, { ...sees(0, 0), isFinal: true })]],
  ])('accepts %s', (_, history) => {
    expect(check(history)).toEqual({ legalCount: 1, illegal: [], undecided: [] })
  })

  it.each<[string, Operation[]]>([
    ['a stale read', [at(1, 2, adds(0, 7)), at(3, 4, sees(0, 0))]],
    ['write skew', [at(1, 4, { ...sees(0, 0), ...adds(1, 7) }), at(2, 3, { ...sees(1, 0), ...adds(0, 8) })]],
    ['a read of a failed commit', [unknownWrite, at(3, 4, sees(0, 7)), at(5, 6, { ...sees(0, 0), isFinal: true })]],
  ])('rejects %s', (_, history) => {
    expect(check(history).illegal).toEqual([0])
  })
})
