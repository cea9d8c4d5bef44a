// Three node:cluster workers transfer money between accounts while the primary reloads or kills the owner.
// Usage: bank.mjs <directory> <reloads> <kills>. Fails with an assertion error, or prints a summary.
import assert from 'node:assert/strict'
import cluster from 'node:cluster'
import { once } from 'node:events'
import { appendFileSync, readFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { aggregates, json, openWal } from 'walrus-wal'
import { shareWal } from 'walrus-wal/shared'

const [directory, reloads, kills] = process.argv.slice(2)
const journalPath = `${directory}.journal`
const ACCOUNTS = ['a', 'b', 'c', 'd']
const OPENING_BALANCE = 10

/** A synchronous append survives SIGKILL and orders the records of all processes. */
const record = fields => appendFileSync(journalPath, `${JSON.stringify({ pid: process.pid, ...fields })}\n`)

async function worker() {
  const wal = await shareWal(directory, {
    encoding: json(),
    timeoutMs: 100_000,
    segmentMaxBytes: 32_768,
    async onOwner(_owned, signal) {
      record({ type: 'owner' })
      process.send('owner')
      await once(signal, 'abort')
      await sleep(20)
      record({ type: 'resigned' })
    },
  })
  const accounts = aggregates(wal, { initial: () => OPENING_BALANCE, evolve: (sum, { amount }) => sum + amount })
  let isRunning = true
  let count = 0

  async function transfer() {
    const id = `${process.pid}-${++count}`
    const [from, to] = [ACCOUNTS[count % 4], ACCOUNTS[(count + 1 + (process.pid % 3)) % 4]]
    const { state, version } = await accounts.load(from)
    if (state === 0) return
    const amount = Math.ceil(state / 2)
    const debit = { data: { id, amount: -amount }, key: from, expectedVersion: version }
    try {
      const { firstIndex } = await wal.appendEntries([debit, { data: { id, amount }, key: to }])
      record({ type: 'acknowledged', id })
      assert.ok((await wal.version(from)) > version, 'stale read')
      assert.equal((await wal.get(firstIndex)).data.id, id)
      process.send('transfer')
    } catch (error) {
      if (error.code === 'WAL_OUTCOME_UNKNOWN') record({ type: 'unknown', id })
      else if (error.code !== 'WAL_WRONG_EXPECTED_VERSION') throw error
    }
  }

  async function feed() {
    let expected = 1
    for await (const { index } of wal.tail({ from: 'start' })) assert.equal(index, expected++, 'tail gap or repeat')
  }

  const feeding = feed()
  const loops = [1, 2].map(async () => {
    while (isRunning) await transfer()
  })
  process.send('ready')
  await once(process, 'message')
  isRunning = false
  await Promise.all(loops)
  await wal.close()
  await feeding
  cluster.worker.disconnect()
}

async function primary() {
  let owner
  let transfers = 0
  const ready = new Set()
  cluster.on('message', (from, message) => {
    if (message === 'owner') owner = from
    if (message === 'ready') ready.add(from)
    if (message === 'transfer') transfers++
  })
  cluster.on('exit', (exited, code) => assert.ok(code === 0 || exited.isKilled, 'a worker failed'))
  const until = async condition => {
    for (let polls = 0; !condition(); polls++) {
      assert.ok(polls < 20_000, `no progress: ${condition}`)
      await sleep(5)
    }
  }
  const start = async () => {
    const started = cluster.fork()
    await until(() => ready.has(started))
  }
  const stop = stopped => {
    stopped.send('stop')
    return until(() => stopped.isDead())
  }
  await Promise.all([start(), start(), start()])
  for (let round = 0; round < Number(reloads) + Number(kills); round++) {
    await start()
    const target = transfers + 10
    await until(() => owner !== undefined && transfers >= target)
    const victim = owner
    owner = undefined
    if (round < Number(reloads)) await stop(victim)
    else {
      victim.isKilled = true
      record({ type: 'killed', pid: victim.process.pid })
      victim.process.kill('SIGKILL')
      await once(victim, 'exit')
    }
  }
  await until(() => owner !== undefined)
  await Promise.all([...ready].filter(running => !running.isDead()).map(stop))
  await check()
}

async function check() {
  const wal = await openWal(directory, { encoding: json() })
  const balances = new Map(ACCOUNTS.map(key => [key, OPENING_BALANCE]))
  const entriesById = new Map()
  for await (const { key, data } of wal.replay()) {
    balances.set(key, balances.get(key) + data.amount)
    assert.ok(balances.get(key) >= 0, 'overdraft')
    entriesById.set(data.id, (entriesById.get(data.id) ?? 0) + 1)
  }
  await wal.close()
  for (const entries of entriesById.values()) assert.equal(entries, 2, 'a partial or duplicate transfer')
  const counts = { owner: 0, resigned: 0, killed: 0, acknowledged: 0, unknown: 0 }
  let owner
  for (const line of readFileSync(journalPath, 'utf8').trim().split('\n')) {
    const { type, pid, id } = JSON.parse(line)
    counts[type]++
    if (type === 'acknowledged') assert.ok(entriesById.has(id), 'an acknowledged transfer was lost')
    if (type === 'unknown') assert.ok(counts.killed > 0, 'a reload failed a call')
    if (type === 'owner' || type === 'resigned' || type === 'killed') {
      assert.equal(owner, type === 'owner' ? undefined : pid, 'onOwner ran twice at once')
      owner = type === 'owner' ? pid : undefined
    }
  }
  console.log(JSON.stringify(counts))
}

await (cluster.isPrimary ? primary() : worker())
