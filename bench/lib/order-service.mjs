// Runs one step in the life of an order service, sends its result and the CPU time of the whole process, and waits to be
// killed. Imports only the store under test, because a module that is already loaded would be free for it.
import { pathToFileURL } from 'node:url'
import { CUSTOMER, order, PRODUCTS } from './orders.mjs'

const { step, root, directory, count, snapshots = 'totals-1' } = JSON.parse(process.argv[2])
const load = entry => import(pathToFileURL(`${root}/dist/${entry}.js`))
const range = (from, to) => Array.from({ length: to - from }, (_, i) => from + i)

async function openTables(file, synchronous) {
  const { default: Database } = await import('better-sqlite3')
  const database = new Database(`${directory}/${file}`)
  database.exec(`
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = ${synchronous};
    CREATE TABLE IF NOT EXISTS orders (id INTEGER PRIMARY KEY, customer TEXT, cents INTEGER, address TEXT);
    CREATE INDEX IF NOT EXISTS by_customer ON orders (customer);
    CREATE TABLE IF NOT EXISTS sold (product INTEGER PRIMARY KEY, cents INTEGER)`)
  const insert = database.prepare('INSERT INTO orders VALUES (?, ?, ?, ?)')
  const sell = database.prepare(
    'INSERT INTO sold VALUES (?, ?) ON CONFLICT DO UPDATE SET cents = cents + excluded.cents',
  )
  const sold = database.prepare('SELECT cents FROM sold WHERE product = ?').pluck()
  const ordersOf = database.prepare('SELECT id FROM orders WHERE customer = ? ORDER BY id').pluck()
  const add = ({ id, customer, product, cents, address }) => {
    insert.run(id, customer, cents, address)
    sell.run(product, cents)
  }
  return { database, add, totals: () => range(0, PRODUCTS).map(n => sold.get(n)), query: () => ordersOf.all(CUSTOMER) }
}

async function openLog() {
  const { openWal, json } = await load('index')
  return openWal(`${directory}/log`, { encoding: json() })
}

async function shareLog() {
  const [{ json }, { shareWal }] = await Promise.all([load('index'), load('shared')])
  return shareWal(`${directory}/log`, { encoding: json() })
}

async function append(wal, from, to) {
  for (let n = from; n < to; n += 1000) {
    const orders = range(n, Math.min(n + 1000, to)).map(order)
    await wal.appendEntries(orders.map(data => ({ key: `product-${data.product}`, data })))
  }
}

async function products(wal) {
  const { aggregates } = await load('index')
  const evolve = (state, event) => ({ cents: state.cents + event.cents })
  const states = aggregates(wal, { initial: () => ({ cents: 0 }), evolve, snapshots: snapshots ?? undefined })
  return {
    async sell(from, to) {
      const sellOne = event => states.update(`product-${event.product}`, () => [event])
      for (let n = from; n < to; n += 50)
        await Promise.all(
          range(n, Math.min(n + 50, to))
            .map(order)
            .map(sellOne),
        )
    },
    async totals() {
      const cents = []
      for (let n = 0; n < PRODUCTS; n++) cents.push((await states.load(`product-${n}`)).state.cents)
      return cents
    },
  }
}

async function queryView(wal) {
  const { readModel } = await load('index')
  const { database, add, query } = await openTables('view.db', 'NORMAL')
  await readModel(wal, 'orders', {
    database,
    tables: ['orders', 'sold'],
    keyPrefix: 'product-',
    apply: ({ data }) => add(data),
  }).catchUp()
  return query()
}

/** Writes all but the last orders, which belong to the process that is killed. */
async function openWithHistory(recent) {
  const earlier = await openLog()
  await append(earlier, 0, count - recent)
  await earlier.close()
  return openLog()
}

const recent = Math.min(4000, count >> 1)
const steps = {
  async 'owner seed'() {
    await (await products(await openWithHistory(recent))).sell(count - recent, count)
  },
  async 'view seed'() {
    const wal = await openWithHistory(recent)
    await append(wal, count - recent, count - (recent >> 2))
    await queryView(wal)
    await append(wal, count - (recent >> 2), count)
  },
  async 'SQLite seed'() {
    const { database, add } = await openTables('orders.db', 'FULL')
    database.transaction(() => range(0, count).map(order).forEach(add))()
    database.close()
  },

  owner: async () => (await products(await openLog())).totals(),
  'SQLite owner': async () => (await openTables('orders.db', 'FULL')).totals(),
  view: async () => queryView(await shareLog()),
  'SQLite view': async () => (await openTables('orders.db', 'FULL')).query(),

  /** Keeps the log open, so that the next process is a worker and not the owner. */
  own: async () => (await shareLog()).version('product-0'),
  async commands() {
    const { sell, totals } = await products(await openLog())
    await sell(0, count)
    return totals()
  },
}

process.on('disconnect', () => process.exit(1))
const value = await steps[step]()
const { user, system } = process.cpuUsage()
process.send({ value, cpuMs: (user + system) / 1000 })
