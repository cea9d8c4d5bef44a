// Runs the programs of "Record a stream" through kills, second runs and broken connections.
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { type AddressInfo, createServer, type Socket } from 'node:net'
import { join } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { range } from '../helpers/log-fixture.js'
import { startProgram } from '../helpers/program.js'
import { replaceOnce } from '../helpers/replace.js'
import { sample, writeProgram } from '../helpers/samples/programs.js'

const PAGE = 'guides/record-a-stream.md'
const PROGRAM = sample(PAGE, 'scanLog(')
const STEP_3 = /^\/\/ 3\..*?(?=^\/\/ 4\.)/ms.exec(PROGRAM)![0]
const KILL = "wal.on('commit', () => wal.committedIndex >= process.argv[3] && process.kill(process.pid, 'SIGKILL'))"

/** Payment `n` of a day in January is `n` seconds after its midnight. */
function lineOf(day: number, n: number, cents: unknown = 2): string {
  const time = new Date(Date.UTC(2026, 0, day, 0, 0, n))
  return `${JSON.stringify({ id: `pay-${day}-${n}`, time, cents })}\n`
}

async function record(cwd: string, lines: string[], killAt = Infinity) {
  writeFileSync(join(cwd, 'payments'), lines.join(''))
  const program = startProgram(cwd, 'main.mjs', 'payments', String(killAt))
  const ended = await program.ended
  return { ended, stdout: program.stdout, stderr: program.stderr }
}

it.each([
  ['uniqueBy', PROGRAM, 1, /^Skipped \d+ payments/],
  ['a producer', PROGRAM.replace(/^ {2}uniqueBy: .*\n.*timeOf: .*/m, "producer: { id: 'monday' },"), 0, /^$/],
])(
  'counts each payment once with %s, although it is killed and its log deletes entries',
  async (_, code, ended, warning) => {
    const [days, PER_DAY] = [range(1, 5), 6000]
    const bounded = replaceOnce(replaceOnce(code, '2 ** 30', '2 ** 19'), '// 2.', `${KILL}\n//`)
    const cwd = writeProgram(replaceOnce(bounded, 'running.unsubscribe()', 'console.log(wal.firstIndex > 1)'))
    const lines = days.flatMap(day => range(1, PER_DAY).map(n => lineOf(day, n)))

    for (const killAt of [1, 9000, 20_000]) expect((await record(cwd, lines, killAt)).ended).toBe('SIGKILL')

    const stdout = `${days.map(day => `2026-01-0${day} ${2 * PER_DAY}\n`).join('')}true\n`
    const expected = { ended, stdout, stderr: expect.stringMatching(warning) }
    expect(await record(cwd, lines)).toEqual(expected)
    expect(await record(cwd, lines)).toEqual(expected)
  },
)

it('fails if its totals lack a payment that is older than deleted ones', async () => {
  const cwd = writeProgram(replaceOnce(PROGRAM, '2 ** 30', '2 ** 19'))
  const days = [2, 3].flatMap(day => range(1, 10_000).map(n => lineOf(day, n)))
  expect(await record(cwd, days)).toMatchObject({ ended: 0 })

  const late = await record(cwd, [lineOf(1, 1), lineOf(4, 1)])
  expect(late).toMatchObject({ ended: 1, stdout: '2026-01-02 20000\n2026-01-03 20000\n2026-01-04 2\n' })
  expect(late.stderr).toContain('Skipped 1 payments')
})

it('stores overlapping files once, and stops at a changed payment or an invalid line', async () => {
  const cwd = writeProgram(PROGRAM)
  expect(await record(cwd, [lineOf(1, 1), lineOf(1, 2)])).toEqual({ ended: 0, stdout: '2026-01-01 4\n', stderr: '' })
  expect(await record(cwd, [lineOf(1, 2), lineOf(1, 3)])).toEqual({ ended: 0, stdout: '2026-01-01 6\n', stderr: '' })

  const changed = await record(cwd, [lineOf(1, 3, 5)])
  expect(changed).toMatchObject({ ended: 1, stderr: expect.stringContaining('WAL_MISMATCH') })
  const invalid = await record(cwd, [lineOf(1, 4), lineOf(1, 5, 'two')])
  expect(invalid).toMatchObject({ ended: 1, stderr: expect.stringContaining('line: 2') })
  expect((await record(cwd, [lineOf(1, 4), lineOf(1, 5)])).stdout).toBe('2026-01-01 10\n')
})

it('adds up the numbers that its schema has coerced', async () => {
  const cwd = writeProgram(replaceOnce(PROGRAM, 'z.int()', 'z.coerce.number()'))
  expect((await record(cwd, [lineOf(1, 1, '20'), lineOf(1, 2, '22')])).stdout).toBe('2026-01-01 42\n')
})

it('records a live source through a broken connection, and prints its totals at SIGTERM', async () => {
  const feed = createServer()
  onTestFinished(() => void feed.close())
  await once(feed.listen(0, '127.0.0.1'), 'listening')
  async function nextConnection(): Promise<Socket> {
    const [socket] = await once(feed, 'connection')
    return socket.on('error', () => {})
  }

  const live = replaceOnce(sample(PAGE, 'addAbortSignal'), '9000', String((feed.address() as AddressInfo).port))
  const program = startProgram(writeProgram(PROGRAM.replace(STEP_3, () => live)), 'main.mjs')

  const first = await nextConnection()
  first.end(lineOf(1, 1) + lineOf(1, 2) + lineOf(1, 3).slice(0, 20))
  const second = await nextConnection()
  second.write(`${lineOf(1, 2) + lineOf(1, 3) + lineOf(2, 1)}not JSON\n`)
  await expect.poll(() => program.stderr, { timeout: 60_000 }).toContain('not JSON')

  program.child.kill('SIGTERM')
  expect(await program.ended, program.stderr).toBe(0)
  expect(program.stdout).toBe('2026-01-01 6\n2026-01-02 2\n')
})
