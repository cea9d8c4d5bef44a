// Three node:cluster workers transfer money between accounts while the primary reloads or kills the owner.
// One account of a pair may be negative if their sum is not, so a withdrawal also depends on a key that it only reads.
// Usage: bank.mjs <directory> <reloads> <kills>. Fails with an assertion error, or prints a summary.
import assert from 'node:assert/strict'
import cluster from 'node:cluster'
import { once } from 'node:events'
import { appendFileSync, existsSync, readFileSync, statSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { aggregates, command, json, openWal } from 'walrus-wal'
import { shareWal } from 'walrus-wal/shared'

const [directory, reloads, kills] = process.argv.slice(2)
const journalPath = `${directory}.journal`
const ACCOUNTS = ['a', 'b', 'c', 'd']
const PARTNERS = { a: 'b', b: 'a', c: 'd', d: 'c' }
const OPENING_BALANCE = 10

/** A synchronous append survives SIGKILL and orders the records of all processes. */
const record = fields => appendFileSync(journalPath, `${JSON.stringify({ pid: process.pid, ...fields })}\n`)

/** Each acknowledged transfer adds a byte to its account's file, so the size is a lower bound for the key's version. */
const tallyPath = key => `${directory}.${key}`
const acknowledgedEvents = key => (existsSync(tallyPath(key)) ? statSync(tallyPath(key)).size : 0)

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
  const accounts = aggregates(wal, {
    initial: () => ({ balance: OPENING_BALANCE, version: 0 }),
    evolve: ({ balance }, { amount }, { version }) => ({ balance: balance + amount, version }),
  })
  let isRunning = true
  let count = 0

  async function transfer() {
    const id = `${process.pid}-${++count}`
    const from = ACCOUNTS[Math.floor(Math.random() * 4)]
    const to = ACCOUNTS[(ACCOUNTS.indexOf(from) + 2) % 4]
    try {
      const { value: version, lastIndex } = await command(wal, async ({ load, append }) => {
        const [own, partner] = [await load(accounts, from), await load(accounts, PARTNERS[from])]
        // More than half, so that two withdrawals from the same states would overdraw the pair.
        const amount = Math.ceil((own.balance + partner.balance) * 0.6)
        if (amount === 0) return undefined
        append(from, { id, amount: -amount, partnerVersion: partner.version })
        append(to, { id, amount })
        return own.version + 1
      })
      if (version === undefined) return
      record({ type: 'acknowledged', id })
      for (const key of [from, to]) appendFileSync(tallyPath(key), '.')
      assert.ok((await wal.version(from)) >= version, 'stale read')
      assert.equal((await wal.get(lastIndex)).data.id, id)
      process.send('transfer')
    } catch (error) {
      if (error.code === 'WAL_OUTCOME_UNKNOWN') record({ type: 'unknown', id })
      else if (error.code !== 'WAL_WRONG_EXPECTED_VERSION') throw error
    }
  }

  /** Appends nothing, so the owner cannot check its states. The pause lets transfers commit between its loads. */
  async function audit() {
    const atLeast = ACCOUNTS.map(acknowledgedEvents)
    await command(wal, async ({ load }) => {
      let total = 0
      for (const [i, key] of ACCOUNTS.entries()) {
        const { balance, version } = await load(accounts, key)
        assert.ok(version >= atLeast[i], 'stale read')
        total += balance
        if (Math.random() < 0.2) await sleep(1)
      }
      assert.equal(total, ACCOUNTS.length * OPENING_BALANCE, 'states that were never current together')
    })
  }

  async function feed() {
    let expected = 1
    for await (const { index } of wal.tail({ from: 'start' })) assert.equal(index, expected++, 'tail gap or repeat')
  }

  const feeding = feed()
  const loops = [transfer, transfer, audit].map(async operation => {
    while (isRunning) await operation()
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
  const versions = new Map(ACCOUNTS.map(key => [key, 0]))
  for await (const { key, version, data } of wal.replay()) {
    versions.set(key, version)
    if (data.amount < 0) assert.equal(data.partnerVersion, versions.get(PARTNERS[key]), 'write skew')
    balances.set(key, balances.get(key) + data.amount)
    assert.ok(balances.get(key) + balances.get(PARTNERS[key]) >= 0, 'overdraft')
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
