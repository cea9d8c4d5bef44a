// Kills the code of the examples with SIGKILL, restarts it, and checks what survived.
import { fork } from 'node:child_process'
import { once } from 'node:events'
import { readdirSync, rmSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { beforeAll, expect, it, onTestFinished } from 'vitest'
import { json, openWal } from 'walrus-wal'
import * as Y from 'yjs'
import type * as Accounts from '../../examples/event-sourced-service/accounts.js'
import type * as Otlp from '../../examples/integrations/otlp.js'
import { openDocuments } from '../../examples/integrations/yjs-store.js'
import type * as SqliteView from '../../examples/projections/sqlite-view.js'
import type * as Outbox from '../../examples/store-and-forward/webhook-outbox.js'
import { startSink } from '../helpers/http-sink.js'
import { range } from '../helpers/log-fixture.js'
import { HAS_SQLITE } from '../helpers/platform.js'
import { compileExamples } from '../helpers/samples/compile-examples.js'
import { importExample, runUntilKilled, workingDirectory, writeWorkload } from '../helpers/samples/run-examples.js'

type Message = { readings: { data: { number: number } }[] } | { lost: { firstIndex: number; lastIndex: number } }

const sum = (numbers: number[]) => numbers.reduce((total, number) => total + number, 0)

let compiled: string
beforeAll(async () => {
  compiled = await compileExamples('kills')
})

it('accounts keeps acknowledged transfers whole, and never overdraws', async () => {
  const name = 'event-sourced-service/accounts'
  const { openLedger, loadAccount, transfer } = await importExample<typeof Accounts>(compiled, name)
  const directory = workingDirectory()
  const workload = `
    const wal = await openLedger(process.argv[2])
    await wal.append({ reference: 'deposit', cents: 1000 }, { key: 'ada' })
    await Promise.all(Array.from({ length: 20 }, async (_, n) => {
      if (await transfer(wal, 'rent-' + n, 'ada', 'bob', 50)) report('rent-' + n)
    }))`
  const acknowledged = await runUntilKilled<string>(writeWorkload(compiled, name, workload), [directory], 8)

  const wal = await openLedger(directory)
  onTestFinished(() => wal.close())
  const credits = await wal.replay({ key: 'bob' }).toArray()
  expect(credits.map(({ data }) => data.reference)).toEqual(expect.arrayContaining(acknowledged))

  const { balance: available } = await loadAccount(wal, 'ada')
  const results = await Promise.all(range(1, 20).map(n => transfer(wal, `gift-${n}`, 'ada', 'eve', 70)))
  expect(results.filter(Boolean)).toHaveLength(Math.floor(available / 70))
  await expect(transfer(wal, 'theft', 'eve', 'ada', -5000)).rejects.toThrow(RangeError)
  const accounts = await Promise.all(['ada', 'bob', 'eve'].map(key => loadAccount(wal, key)))
  expect(sum(accounts.map(({ balance }) => balance))).toBe(1000)

  // A deleted account is empty, and can be opened again at its version.
  await wal.deleteKey('bob', { reference: 'closed', cents: 0 })
  const { balance, version } = await loadAccount(wal, 'bob')
  expect(balance).toBe(0)
  await wal.append({ reference: 'reopened', cents: 0 }, { key: 'bob', expectedVersion: version })
})

it("webhook-outbox delivers each customer's orders in order to an unreliable webhook", async () => {
  const name = 'store-and-forward/webhook-outbox'
  const { deliverOrders } = await importExample<typeof Outbox>(compiled, name)
  const directory = workingDirectory()
  const open = (log: string) => openWal(join(directory, log), { encoding: json<{ item: string }>() })
  const customers = ['ada', 'bob', 'eve', 'joe']
  const items = range(1, 15).flatMap(n => customers.map(customer => `${customer}-${n}`))
  const invalid = 'bob-5'
  const filled = await open('outbox')
  await Promise.all(items.map(item => filled.append({ item }, { key: item.split('-')[0] })))
  await filled.close()

  const received = new Map<unknown, string>()
  let requests = 0
  const webhook = await startSink(({ headers, body }) => {
    const { item } = JSON.parse(body)
    if (++requests % 7 === 0) return 503
    if (item === invalid) return 422
    if (!received.has(headers['idempotency-key'])) received.set(headers['idempotency-key'], item)
    return requests % 11 === 0 ? 504 : 204 // With 504, the order was processed but the sender cannot know that.
  })
  const workload = `
    import { subscribe } from 'node:diagnostics_channel'
    subscribe('http.client.response.finish', ({ response }) => response.statusCode === 204 && report('delivered'))
    const open = log => openWal(process.argv[2] + '/' + log, { encoding: json() })
    await deliverOrders(await open('outbox'), await open('rejected'), process.argv[3])`
  await runUntilKilled(writeWorkload(compiled, name, workload), [directory, webhook.url], 25)

  const [outbox, deadLetter] = [await open('outbox'), await open('rejected')]
  for (const log of [outbox, deadLetter]) onTestFinished(() => log.close())
  await deliverOrders(outbox, deadLetter, webhook.url)
  for (const customer of customers) {
    const expected = items.filter(item => item.startsWith(customer) && item !== invalid)
    expect([...received.values()].filter(item => item.startsWith(customer))).toEqual(expected)
  }
  const rejected = await deadLetter.replay().toArray()
  expect(new Set(rejected.map(({ data }) => data.item))).toEqual(new Set([invalid]))
})

it.runIf(HAS_SQLITE)(
  'sqlite-view counts each sale once after a kill in a transaction, and after a rebuild',
  async () => {
    const name = 'projections/sqlite-view'
    const { openView } = await importExample<typeof SqliteView>(compiled, name)
    const directory = workingDirectory()
    const [log, file] = [join(directory, 'log'), join(directory, 'view.db')]
    const products = ['apples', 'bread', 'coffee']
    const sales = range(1, 6000).map(n => ({ product: products[n % 3]!, quantity: 1 + (n % 9) }))
    const open = () => openWal(log, { encoding: json<(typeof sales)[number]>() })
    const filled = await open()
    await Promise.all(sales.map(sale => filled.append(sale)))
    await filled.close()

    const workload = `
    import { StatementSync } from 'node:sqlite'
    const { run } = StatementSync.prototype
    let writes = 0
    StatementSync.prototype.run = function (...values) {
      if (++writes === 5000) report(writes)
      return run.apply(this, values)
    }
    await openView(await openWal(process.argv[2], { encoding: json() }), process.argv[3]).totals()`
    await runUntilKilled(writeWorkload(compiled, name, workload), [log, file], 1)

    const wal = await open()
    onTestFinished(() => wal.close())
    const expected = products.map(product => ({
      product,
      quantity: sum(sales.filter(sale => sale.product === product).map(sale => sale.quantity)),
    }))
    for (const phase of ['resumed', 'rebuilt']) {
      const view = openView(wal, file)
      expect(await view.totals().finally(view.close), phase).toEqual(expected)
      rmSync(file)
    }
  },
)

it.each(['pause', 'drop-oldest'])(
  'sensor-buffer delivers or reports every reading of a full buffer: %s',
  async whenFull => {
    const count = 5000
    // A reading's number equals its index, so that the sink can find gaps. The kill comes when the buffer is full.
    const workload = `
      const [directory, url, whenFull, last] = process.argv.slice(2)
      console.error = () => {} // The example prints each retry.
      async function* sensor(first) {
        for (let number = first; number <= Number(last); number++) yield { number, samples: Array(100).fill(number % 1000) }
      }
      const wal = await openBuffer(directory, whenFull)
      for (const event of ['pause', 'drop']) wal.on(event, () => report(event))
      await forward(sensor(wal.lastIndex + 1), wal, url)
      await wal.close()`
    const program = writeWorkload(compiled, 'store-and-forward/sensor-buffer', workload)
    const sink = await startSink(() => 503)
    const args = [workingDirectory(), sink.url, whenFull, `${count}`]
    await runUntilKilled(program, args, 1)

    sink.answer = () => 204
    const restarted = fork(program, args, { execArgv: [] })
    onTestFinished(() => void restarted.kill('SIGKILL'))
    expect(await once(restarted, 'close')).toEqual([0, null])

    const messages = sink.stored.map((body): Message => JSON.parse(body))
    const numbers = messages.flatMap(message =>
      'lost' in message
        ? range(message.lost.firstIndex, message.lost.lastIndex)
        : message.readings.map(({ data }) => data.number),
    )
    expect([...new Set(numbers)]).toEqual(range(1, count))
    expect(messages.some(message => 'lost' in message)).toBe(whenFull === 'drop-oldest')
  },
)

it('otlp sends the spans that it exported during an outage', async () => {
  const name = 'integrations/otlp'
  const { startTracing } = await importExample<typeof Otlp>(compiled, name)
  const directory = workingDirectory()
  const collector = await startSink(() => 503)
  const workload = `
    const provider = await startTracing(process.argv[2], process.argv[3])
    for (let order = 1; ; order++) {
      provider.getTracer('shop').startSpan('order <' + order + '>').end()
      if (order % 100 !== 0) continue
      await provider.forceFlush()
      report(order)
    }`
  await runUntilKilled(writeWorkload(compiled, name, workload), [directory, collector.url], 5)

  collector.answer = () => 200
  const provider = await startTracing(directory, collector.url)
  for (const order of range(501, 1000)) provider.getTracer('shop').startSpan(`order <${order}>`).end()
  onTestFinished(() => provider.shutdown())
  await provider.forceFlush()
  // Protobuf stores strings as they are, so the names of the spans can be found without decoding.
  const received = () => new Set(collector.stored.join().match(/order <\d+>/g)).size
  await expect.poll(received).toBe(1000)
})

it('yjs-store keeps every acknowledged edit while it reclaims space, and does not grow', async () => {
  const names = range(1, 10).map(n => `note-${n}`)
  const keptCharacters = 100
  const textAfter = (keystrokes: number) =>
    String.fromCharCode(...range(0, keystrokes - 1).map(n => 97 + (n % 26))).slice(-keptCharacters)
  // Deleted characters keep their place in a document's clock, so the clock counts the keystrokes.
  const keystrokesIn = (document: Y.Doc) => sum([...Y.decodeStateVector(Y.encodeStateVector(document)).values()])

  const workload = `
    const [directory, ...names] = process.argv.slice(2)
    const store = await openDocuments(directory)
    const documents = await Promise.all(names.map(store.load))
    const stored = []
    documents.forEach((document, n) => document.on('update', update => stored.push(store.store(names[n], update))))

    const keystrokesIn = document => [...Y.decodeStateVector(Y.encodeStateVector(document)).values()].reduce((a, b) => a + b, 0)
    const type = document => document.transact(() => {
      const text = document.getText()
      text.insert(text.length, String.fromCharCode(97 + (keystrokesIn(document) % 26)))
      if (text.length > ${keptCharacters}) text.delete(0, 1)
    })

    let reclaiming
    for (;;) {
      for (let i = 0; i < 50; i++) documents.forEach(type)
      await Promise.all(stored.splice(0))
      report(documents.map(keystrokesIn))
      reclaiming ??= store.reclaim().then(() => (reclaiming = undefined))
    }`
  const program = writeWorkload(compiled, 'integrations/yjs-store', workload)

  // Nobody edits this document again, so truncation alone would free nothing.
  const directory = workingDirectory()
  const idle = new Y.Doc()
  idle.getText().insert(0, 'Written once')
  const first = await openDocuments(directory)
  await first.store('idle', Y.encodeStateAsUpdate(idle))
  await first.close()

  for (const rounds of [7, 9, 10, 12]) {
    const acknowledged = (await runUntilKilled<number[]>(program, [directory, ...names], rounds)).at(-1)!
    const store = await openDocuments(directory)
    for (const [n, name] of names.entries()) {
      const document = await store.load(name)
      expect(keystrokesIn(document)).toBeGreaterThanOrEqual(acknowledged[n]!)
      expect(document.getText().toString()).toBe(textAfter(keystrokesIn(document)))
    }
    expect((await store.load('idle')).getText().toString()).toBe('Written once')

    await store.reclaim()
    await store.close()
    const segments = readdirSync(directory).filter(file => file.endsWith('.wal'))
    expect(sum(segments.map(file => statSync(join(directory, file)).size))).toBeLessThan(400_000)
  }
})
