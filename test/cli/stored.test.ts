import { readdirSync, truncateSync } from 'node:fs'
import { firstValueFrom } from 'rxjs'
import { expect, it } from 'vitest'
import { json, openWal, type Wal } from '../../src/index.js'
import { scanLog } from '../../src/rxjs.js'
import { fileContents, useWorkingDirectory, walrus } from '../helpers/cli/in-process.js'

useWorkingDirectory()

async function save(wal: Wal<Buffer, string>, state: unknown, options: object = {}): Promise<void> {
  await wal.append('entry')
  await firstValueFrom(scanLog(wal, 'totals', { initial: () => state, evolve: () => state, ...options }))
}

const printed = async (command: string) => JSON.parse((await walrus(command)).out)

it('prints a state with the types that JSON lacks, beside its service and from a backup', async () => {
  await using wal = await openWal('log')
  const shared = { n: 1 }
  const state = {
    byId: new Map<unknown, unknown>([
      [2, new Set([2n ** 64n])],
      ['1', new Date(0)],
    ]),
    bytes: Buffer.from('abc'),
    floats: new Float64Array([1.5, Number.NaN]),
    gaps: [undefined, -Infinity, null],
    twice: [shared, shared],
    text: '\u009b\u202e',
  }
  await save(wal, state, { revision: 3 })
  await walrus('backup log backup')
  for (const log of ['log', 'backup']) {
    const { out, err } = await walrus(`state ${log} totals`)
    expect(err).toBe('')
    expect(out).toContain('"\\u009b\\u202e"')
    expect(JSON.parse(out)).toEqual({
      view: 'totals',
      index: 1,
      revision: 3,
      savedAt: expect.stringMatching(/Z$/),
      encoding: 'structured',
      state: {
        byId: {
          $map: [
            [2, { $set: [{ $bigint: '18446744073709551616' }] }],
            ['1', { $date: '1970-01-01T00:00:00.000Z' }],
          ],
        },
        bytes: { $base64: 'YWJj' },
        floats: [1.5, { $number: 'NaN' }],
        gaps: [{ $undefined: true }, { $number: '-Infinity' }, null],
        twice: [shared, shared],
        text: state.text,
      },
    })
  }
})

it('marks a cycle', async () => {
  await using wal = await openWal('log')
  const state = { children: [] as unknown[] }
  state.children.push({ parent: state })
  await save(wal, state)
  expect((await printed('state log totals')).state).toEqual({
    children: [{ parent: { $cycle: true, $ref: '/state' } }],
  })
})

it('prints each object on a cycle once, at its shortest path, and repeats the other shared objects', async () => {
  await using wal = await openWal('log')
  const club = { name: 'chess' }
  const members = Array.from({ length: 8 }, (_, id) => ({ id, club, friends: [] as unknown[] }))
  for (const member of members) member.friends = members.filter(other => other !== member)
  await save(wal, { 'by/~id': new Map(members.map(member => [member.id, member])) })

  const reference = ({ id }: { id: number }) => ({ $ref: `/state/by~1~0id/$map/${id}/1` })
  const friendsOf = (id: number) => members.filter(other => other.id !== id).map(reference)
  expect((await printed('state log totals')).state).toEqual({
    'by/~id': { $map: members.map(({ id }) => [id, { id, club, friends: friendsOf(id) }]) },
  })
})

it('prints every object once if shared objects without a cycle would multiply the output', async () => {
  await using wal = await openWal('log')
  const commits: { parents: unknown[] }[] = []
  for (let count = 0; count < 25; count++) commits.push({ parents: commits.slice(-2) })
  await save(wal, commits)

  const { state } = await printed('state log totals')
  expect(state).toHaveLength(25)
  expect(state[24]).toEqual({ parents: [{ $ref: '/state/22' }, { $ref: '/state/23' }] })
})

it('prints an older snapshot on request, or with a warning if the newest is damaged, and changes no file', async () => {
  for (const state of ['old', 'new']) {
    await using wal = await openWal('log')
    await save(wal, state, { encoding: json() })
  }
  const before = fileContents()
  expect(await printed('state log walrus.view.totals')).toMatchObject({ index: 2, revision: null, state: 'new' })
  expect(await printed('state log totals --index 1')).toMatchObject({ index: 1, state: 'old' })
  expect((await walrus('state log totals --index 9')).err).toContain('its snapshots: 2, 1.')
  expect((await walrus('state log ../totals')).err).toContain('These views have one: totals.')
  expect(fileContents()).toEqual(before)

  truncateSync(`log/snapshots/totals/${readdirSync('log/snapshots/totals').sort().at(-1)}`, 40)
  const { out, err } = await walrus('state log totals')
  expect(err).toContain('checksum mismatch')
  expect(JSON.parse(out)).toMatchObject({ index: 1, state: 'old' })
})

it('names a custom encoding instead of printing its bytes', async () => {
  await using wal = await openWal('log')
  await save(wal, 7, { encoding: { ...json(), name: 'packed' } })
  const err = expect.stringContaining("(index 1, revision none) has the custom encoding 'packed'")
  expect(await walrus('state log totals')).toMatchObject({ status: 1, out: '', err })
})

it('lists the producers with exact sequences, beside their service and from a backup', async () => {
  await using wal = await openWal('log')
  expect((await walrus('producers log')).out).toBe('no producers\n')
  await wal.append('entry', { producer: { id: 'pg', sequence: 2n ** 60n + 1n } })
  await wal.append('entry', { producer: { id: 'import', sequence: 9 } })
  await walrus('backup log backup')
  for (const log of ['log', 'backup']) {
    expect((await walrus(`producers ${log}`)).out).toMatch(/^producer +sequence\nimport +9\npg +1152921504606846977\n$/)
    expect(await printed(`producers ${log} --json`)).toEqual([
      { id: 'import', sequence: '9' },
      { id: 'pg', sequence: '1152921504606846977' },
    ])
  }
})
