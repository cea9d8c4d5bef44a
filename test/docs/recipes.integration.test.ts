/*
 * Runs the recipes and the ingestion guide's import in child processes. Each "Usage" part is replaced by a driver that
 * brings the log to `count` items and prints what the recipe made of them.
 */
import { cpSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { runNode } from '../helpers/process.js'
import { fromRoot } from '../helpers/project.js'
import { recipeCode, writeProgram } from '../helpers/samples/programs.js'

const ingestion = readFileSync(fromRoot('docs/guides/exactly-once-ingestion.md'), 'utf8').split(/^## /m)
const [, importer] = /```ts\n(.*?)\/\/ Usage/s.exec(
  ingestion.find(section => section.startsWith('From files or a queue'))!,
)!

const sources = {
  'In-memory view': recipeCode('in-memory-view'),
  Outbox: recipeCode('webhook-sender').replace('const allowIP', "process.env.ALLOW_IPS = '127.0.0.1'\n$&"),
  Inbox: recipeCode('inbox'),
  'Graceful shutdown': recipeCode('graceful-shutdown'),
  'From files or a queue': importer!,
}

const drivers: Record<keyof typeof sources, string> = {
  'In-memory view': `
    while (wal.lastIndex < count) {
      await retry(() => wal.append({ account: 'a', cents: 1 }))
      await Promise.all([balance('a'), balance('a')])
      killPoint()
    }
    console.log(await balance('a'))
    await wal.close()`,
  Outbox: `
    const http = await import('node:http')
    const endpoint = http.createServer((request, response) => {
      record(request.headers['webhook-id'])
      request.resume().on('end', () => response.end())
    })
    await new Promise(resolve => endpoint.listen(0, '127.0.0.1', resolve).unref())
    function endpointOf() { return { url: 'http://127.0.0.1:' + endpoint.address().port, secret: 'secret' } }
    while (outbox.lastIndex < count) await retry(() => outbox.append({ text: 'a' }, { key: 'k' + (outbox.lastIndex % 3) }))
    await sender.waitForCaughtUp()
    console.log(new Set(recorded()).size)
    await Promise.all([outbox.close(), deadLetter.close()])`,
  Inbox: `
    for (let id = 0; id < count; id++) {
      await Promise.all([1, 2].map(() => retry(() => receive('m' + id, { cents: id }))))
      killPoint()
    }
    await printIfSequential(inbox, data => data.cents)`,
  'Graceful shutdown': `
    while (wal.lastIndex < count) await retry(() => wal.append(String(wal.lastIndex)))
    let stopping
    const running = work(async (job, signal) => {
      await undefined
      record(job)
      if (job !== '4' || fault !== 'deadline') return
      stopping = shutDown(1)
      await new Promise(resolve => signal.addEventListener('abort', resolve))
    })
    await (fault === 'deadline' ? running : consumer.waitForCaughtUp())
    await (stopping ?? shutDown(60_000))
    console.log(new Set(recorded()).size)`,
  'From files or a queue': `
    // Long records spread the import over many commits.
    const rows = Array.from({ length: count }, (_, id) => ({ id, padding: 'x'.repeat(1 << 20) }))
    wal.on('commit', ({ firstIndex, lastIndex }) => { for (let i = firstIndex; i <= lastIndex; i++) killPoint() })
    await retry(() => receive(rows))
    await printIfSequential(wal, data => data.id)`,
}

/** Replaces 'walrus-wal' for the recipe. Faults occur at the seventh opportunity. */
const harness = `
  import assert from 'node:assert'
  import fs from 'node:fs'
  import * as walrus from 'walrus-wal'
  export * from 'walrus-wal'

  const [count, fault] = [Number(process.argv[2]), process.argv[3]]
  let [encoded, steps, retries] = [0, 0, 0]
  process.on('exit', () => assert.equal(retries, fault === 'reject' ? 1 : 0))

  export function openWal(directory, { encoding, ...options }) {
    const encode = data => (fault === 'reject' && ++encoded === 7 ? assert.fail('injected') : encoding.encode(data))
    return walrus.openWal(directory, { ...options, encoding: { ...encoding, encode } })
  }
  Object.assign(globalThis, {
    fs,
    count,
    fault,
    killPoint: () => fault === 'kill' && ++steps === 7 && process.kill(process.pid, 'SIGKILL'),
    retry: action => action().catch(() => (retries++, action())),
    record: effect => (fs.appendFileSync('effects', effect + ' '), killPoint()),
    recorded: () => fs.readFileSync('effects', 'utf8').trim().split(' '),
    async printIfSequential(wal, toId) {
      for await (const { index, data } of wal.replay()) assert.equal(toId(data), index - 1)
      console.log(wal.lastIndex)
      await wal.close()
    },
  })`

function setup(recipe: keyof typeof drivers, driver = drivers[recipe]) {
  const cwd = writeProgram(sources[recipe].replace("'walrus-wal'", "'./harness.mjs'") + driver)
  writeFileSync(join(cwd, 'harness.mjs'), harness)
  const run = async (count: number, fault = 'none') => {
    const { ended, output } = await runNode(['--no-warnings', 'main.mjs', String(count), fault], {
      cwd,
      timeoutMs: 60_000,
    })
    expect(ended, output).toBe(fault === 'kill' ? 'SIGKILL' : 0)
    return Number(output)
  }
  return { cwd, run }
}

describe.each(Object.keys(drivers) as (keyof typeof drivers)[])('%s', recipe => {
  it('loses and duplicates nothing after a rejected append and a second run', async () => {
    const { run } = setup(recipe)
    expect([await run(10, 'reject'), await run(16)]).toEqual([10, 16])
  })

  it('loses and duplicates nothing after SIGKILL', async () => {
    const { run } = setup(recipe)
    await run(16, 'kill')
    expect(await run(16)).toBe(16)
  })
})

it('gives new outbox messages new ids after a restore', async () => {
  const { cwd, run } = setup('Outbox')
  await run(2)
  cpSync(join(cwd, 'webhooks'), join(cwd, 'backup'), { recursive: true })
  await run(4)
  rmSync(join(cwd, 'webhooks'), { recursive: true })
  cpSync(join(cwd, 'backup'), join(cwd, 'webhooks'), { recursive: true })
  expect(await run(4)).toBe(6)
})

it('redelivers the jobs that a shutdown deadline interrupted', async () => {
  const { run } = setup('Graceful shutdown')
  expect([await run(20, 'deadline'), await run(20)]).toEqual([5, 20])
})

it('ends a shutdown at its deadline, although a job ignores its signal', async () => {
  const driver = `
    await wal.append('job')
    await new Promise(started => void work(() => new Promise(() => started())).catch(() => {}))
    await shutDown(1)
    console.log(wal.status === 'closed' ? wal.lastIndex : 0)`
  expect(await setup('Graceful shutdown', driver).run(1)).toBe(1)
})
