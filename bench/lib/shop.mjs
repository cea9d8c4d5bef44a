// One run of the `shop` group, in a process of its own. It prints its figures, after it has checked the stored stock.
import assert from 'node:assert/strict'
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'

const PRODUCTS = 1000
const SCARCE = `product-${PRODUCTS - 1}`
const WARM_UP_SHARE = 0.1
const { variant, root, directory, callers, requests } = JSON.parse(process.argv[2])

async function openView() {
  const { resolve } = createRequire(join(root, 'package.json'))
  const load = path => import(pathToFileURL(path))
  const { json, openWal } = await load(join(root, 'dist/index.js'))
  const { scanLog } = await load(join(root, 'dist/rxjs.js'))
  const { firstValueFrom } = await load(resolve('rxjs'))

  const wal = await openWal(directory, {
    encoding: json(),
    retention: { maxBytes: 2 ** 26, holdForConsumers: ['shop'] },
  })
  const shop = scanLog(wal, 'shop', {
    initial: () => ({ stock: new Map(), orders: new Map() }),
    evolve(state, { type, id, lines }) {
      const sign = type === 'Delivered' ? 1 : -1
      for (const { product, count } of lines) state.stock.set(product, (state.stock.get(product) ?? 0) + sign * count)
      if (type !== 'Delivered') state.orders.set(id, type === 'Placed' ? lines : null)
      return state
    },
  })
  shop.subscribe()
  await firstValueFrom(shop)

  async function order(id, lines) {
    let isPlaced
    await shop.update(({ stock, orders }) => {
      if (orders.has(id)) {
        isPlaced = orders.get(id) !== null
        return []
      }
      isPlaced = lines.every(({ product, count }) => stock.get(product) >= count)
      return [isPlaced ? { type: 'Placed', id, lines } : { type: 'Refused', id, lines: [] }]
    })
    return isPlaced
  }
  return {
    order,
    deliver: lines => wal.append({ type: 'Delivered', lines }),
    stockOf: async product => (await firstValueFrom(shop)).stock.get(product),
    close: () => wal.close(),
  }
}

/** With several callers, it commits once per event loop iteration. */
async function openSqlite() {
  const { DatabaseSync } = await import('node:sqlite')
  const db = new DatabaseSync(join(directory, 'shop.db'))
  db.exec(`PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL;
    CREATE TABLE IF NOT EXISTS stock (product TEXT PRIMARY KEY, count INTEGER) WITHOUT ROWID;
    CREATE TABLE IF NOT EXISTS orders (id TEXT PRIMARY KEY, lines TEXT) WITHOUT ROWID`)
  const begin = db.prepare('BEGIN IMMEDIATE')
  const commit = db.prepare('COMMIT')
  const getStock = db.prepare('SELECT count FROM stock WHERE product = ?')
  const addStock = db.prepare(
    'INSERT INTO stock VALUES (?, ?) ON CONFLICT DO UPDATE SET count = count + excluded.count',
  )
  const getOrder = db.prepare('SELECT lines FROM orders WHERE id = ?')
  const putOrder = db.prepare('INSERT INTO orders VALUES (?, ?)')
  const stockOf = product => getStock.get(product).count

  let committed
  function transaction(run) {
    if (committed === undefined) {
      begin.run()
      committed = (callers === 1 ? Promise.resolve() : new Promise(setImmediate)).then(() => {
        committed = undefined
        commit.run()
      })
    }
    const result = run()
    return committed.then(() => result)
  }
  function place(id, lines) {
    const earlier = getOrder.get(id)
    if (earlier !== undefined) return earlier.lines !== null
    const isPlaced = lines.every(({ product, count }) => stockOf(product) >= count)
    putOrder.run(id, isPlaced ? JSON.stringify(lines) : null)
    if (isPlaced) for (const { product, count } of lines) addStock.run(product, -count)
    return isPlaced
  }
  return {
    order: (id, lines) => transaction(() => place(id, lines)),
    deliver: lines => transaction(() => lines.map(({ product, count }) => addStock.run(product, count))),
    stockOf,
    close: () => db.close(),
  }
}

const scatter = n => Math.imul(n + 1, 0x9e3779b1) >>> 0

/** Each order has the first product. One in 20 has the scarce one, and one request in ten repeats a recent one. */
function requestAt(position) {
  const n = position % 10 === 9 ? position - 1 - (scatter(position) % 9) : position
  const random = scatter(n)
  const last = n % 20 === 3 ? SCARCE : `product-${500 + ((random >>> 10) % 499)}`
  const products = ['product-0', `product-${1 + (random % 499)}`, last]
  return { id: `order-${random.toString(16)}`, lines: products.map((product, i) => ({ product, count: 1 + (i % 2) })) }
}

/** Adds the answers to `count` more requests, and returns what 1,000 of them cost. */
async function measure(shop, answers, count) {
  const end = answers.length + count
  async function call() {
    while (answers.length < end) {
      const position = answers.push(undefined) - 1
      const { id, lines } = requestAt(position)
      answers[position] = await shop.order(id, lines)
    }
  }
  const [startedAt, cpuAtStart] = [performance.now(), process.cpuUsage()]
  await Promise.all(Array.from({ length: callers }, call))
  const { user, system } = process.cpuUsage(cpuAtStart)
  return { time: (1000 * (performance.now() - startedAt)) / count, cpu: (user + system) / count }
}

async function checkStock(shop, stock, answers) {
  const firstAnswers = new Map()
  for (const [position, isPlaced] of answers.entries()) {
    const { id, lines } = requestAt(position)
    assert.equal(isPlaced, firstAnswers.get(id) ?? isPlaced, `${id} got two answers`)
    assert.ok(isPlaced || lines.at(-1).product === SCARCE, `${id} was refused`)
    if (isPlaced && !firstAnswers.has(id))
      for (const { product, count } of lines) stock.set(product, stock.get(product) - count)
    firstAnswers.set(id, isPlaced)
  }
  assert.ok(stock.get(SCARCE) >= 0, 'The scarce product is oversold')
  for (const [product, count] of stock) assert.equal(await shop.stockOf(product), count)
}

const open = variant === 'view' ? openView : openSqlite
const stock = new Map(Array.from({ length: PRODUCTS }, (_, n) => [`product-${n}`, 1e9])).set(SCARCE, 10)
const answers = []

const shop = await open()
await shop.deliver(Array.from(stock, ([product, count]) => ({ product, count })))
await measure(shop, answers, Math.ceil(WARM_UP_SHARE * requests))
const figures = await measure(shop, answers, requests)
await shop.close()
const memory = process.resourceUsage().maxRSS / 1024

const reopened = await open()
await checkStock(reopened, stock, answers)
await reopened.close()
console.log(JSON.stringify({ ...figures, memory }))
