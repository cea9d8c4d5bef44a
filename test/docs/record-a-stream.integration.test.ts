// Runs the programs of "Record a stream" through kills, second runs and broken connections.
import { once } from 'node:events'
import { rmSync, writeFileSync } from 'node:fs'
import { type AddressInfo, createServer, type Socket } from 'node:net'
import { join } from 'node:path'
import { describe, expect, it, onTestFinished } from 'vitest'
import { range } from '../helpers/log-fixture.js'
import { startProgram } from '../helpers/program.js'
import { readProjectFile } from '../helpers/project-files.js'
import { replaceOnce } from '../helpers/replace.js'
import { sample, writeProgram } from '../helpers/samples/programs.js'
import { KILL, newestPayments, writeExports } from './overlapping-exports.js'

const PAGE = 'guides/record-a-stream.md'
const PROGRAM = replaceOnce(sample(PAGE, 'newestBy'), '// 2.', `${KILL}\n//`)
const LIVE_PROGRAM = sample(PAGE, 'addAbortSignal')

/** Payment `n` of a day in January is `n` seconds after its midnight. */
function lineOf(day: number, n: number, changes = {}): string {
  const time = new Date(Date.UTC(2026, 0, day, 0, 0, n))
  return `${JSON.stringify({ id: `pay-${day}-${n}`, time, cents: 2, updated: time, ...changes })}\n`
}

function printed(payments: { time: string; cents: number }[]): string {
  const days = [...new Set(payments.map(({ time }) => time.slice(0, 10)))].sort()
  const lines = days.map(day => {
    const ofDay = payments.filter(({ time }) => time.startsWith(day))
    return `${day} { count: ${ofDay.length}, cents: ${ofDay.reduce((sum, { cents }) => sum + cents, 0)} }\n`
  })
  return lines.join('')
}

async function run(cwd: string, ...paths: string[]) {
  const program = startProgram(cwd, 'main.mjs', ...paths)
  const ended = await program.ended
  return { ended, stdout: program.stdout, stderr: program.stderr }
}

function record(cwd: string, lines: string[]) {
  writeFileSync(join(cwd, 'payments.ndjson'), lines.join(''))
  return run(cwd, 'payments.ndjson')
}

async function runUntilKilled(cwd: string, index: number, paths: string[]): Promise<void> {
  writeFileSync(join(cwd, 'kill-at'), String(index))
  expect((await run(cwd, ...paths)).ended).toBe('SIGKILL')
  rmSync(join(cwd, 'kill-at'))
}

describe('the import of files', () => {
  it.each([
    ['as it is', PROGRAM],
    [
      'with compression',
      replaceOnce(PROGRAM, '{ encoding:', "{ compression: 'gzip', segmentMaxBytes: 2 ** 13, encoding:"),
    ],
  ])('counts the newest version of each payment %s, through kills and in any order', async (_, code) => {
    const cwd = writeProgram(code)
    const paths = writeExports(cwd).filter(path => path.endsWith('.ndjson'))

    await runUntilKilled(cwd, 1, paths)
    await runUntilKilled(cwd, 250, paths.toReversed())

    const expected = { ended: 0, stdout: printed(newestPayments) }
    expect(await run(cwd, ...paths)).toMatchObject(expected)
    expect(await run(cwd, ...paths.toReversed())).toMatchObject(expected)
  })

  it("imports the page's two files, and drops a day whose only payment has moved", async () => {
    const cwd = writeProgram(PROGRAM)
    const blocks = readProjectFile(`docs/${PAGE}`).matchAll(/```text\n(.*?)```/gs)
    const [first, second] = Array.from(blocks, ([, text]) => text!)
    expect((await record(cwd, [first!])).stdout).toBe('2026-01-01 { count: 1, cents: 350 }\n')
    expect((await record(cwd, [second!])).stdout).toBe('2026-01-01 { count: 1, cents: 300 }\n')
    expect((await record(cwd, [lineOf(9, 1, { id: 'pay-1' })])).stdout).toBe('2026-01-09 { count: 1, cents: 2 }\n')
  })

  it('stops at a change without a newer revision, and at an invalid row', async () => {
    const cwd = writeProgram(PROGRAM)
    const changed = await record(cwd, [lineOf(1, 1), lineOf(1, 1, { cents: 5 })])
    expect(changed).toMatchObject({ ended: 1, stderr: expect.stringContaining('WAL_MISMATCH') })

    const invalid = await record(cwd, [lineOf(1, 2, { cents: '' })])
    expect(invalid).toMatchObject({ ended: 1, stderr: expect.stringContaining('WAL_INVALID_ENTRY') })

    expect((await record(cwd, [lineOf(1, 1), lineOf(1, 2)])).stdout).toBe('2026-01-01 { count: 2, cents: 4 }\n')
  })

  it('resumes a file with a producer in place of ids', async () => {
    const cwd = writeProgram(PROGRAM.replace(/uniqueBy: .*\n *newestBy: .*/, "producer: { id: 'monday' },"))
    writeFileSync(join(cwd, 'monday'), lineOf(1, 1).repeat(2000))
    await runUntilKilled(cwd, 1, ['monday'])

    const expected = { ended: 0, stdout: '2026-01-01 { count: 2000, cents: 4000 }\n' }
    expect(await run(cwd, 'monday')).toMatchObject(expected)
    expect(await run(cwd, 'monday')).toMatchObject(expected)
  })
})

describe('the recorder of a live source', () => {
  async function startRecorder(code: string) {
    const feed = createServer()
    onTestFinished(() => void feed.close())
    await once(feed.listen(0, '127.0.0.1'), 'listening')
    async function nextConnection(): Promise<Socket> {
      const [socket] = await once(feed, 'connection')
      return socket.on('error', () => {})
    }

    const cwd = writeProgram(replaceOnce(code, '9000', String((feed.address() as AddressInfo).port)))
    return { program: startProgram(cwd, 'main.mjs'), nextConnection }
  }

  it('records through a broken connection, and prints its totals at SIGTERM', async () => {
    const { program, nextConnection } = await startRecorder(LIVE_PROGRAM)

    const first = await nextConnection()
    first.end(lineOf(1, 1) + lineOf(1, 2) + lineOf(1, 3).slice(0, 20))
    const second = await nextConnection()
    second.write(`${lineOf(1, 2) + lineOf(1, 3) + lineOf(2, 1)}not JSON\n`)
    await expect.poll(() => program.stderr, { timeout: 60_000 }).toContain('not JSON')

    program.child.kill('SIGTERM')
    expect(await program.ended, program.stderr).toBe(0)
    expect(program.stdout).toBe('2026-01-01 6\n2026-01-02 2\n')
  })

  it('stops at a payment that is older than deleted ones', async () => {
    const { program, nextConnection } = await startRecorder(replaceOnce(LIVE_PROGRAM, '2 ** 30', '2 ** 19'))
    const lines = [2, 3].flatMap(day => range(1, 10_000).map(n => lineOf(day, n)))

    const first = await nextConnection()
    first.end(lines.join(''))
    const second = await nextConnection()
    second.write(lineOf(1, 1))

    expect(await program.ended).toBe(1)
    expect(program.stderr).toContain('WAL_TRUNCATED')
    expect(program.stderr).toContain('pay-1-1')
  })
})
