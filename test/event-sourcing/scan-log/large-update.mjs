// Appends 200,000 rows with one update(), and prints their count. Its test limits the heap.
const [dist, directory] = process.argv.slice(2)
const { json, openWal } = await import(`${dist}/index.js`)
const { scanLog } = await import(`${dist}/rxjs.js`)

const wal = await openWal(directory, { encoding: json() })
const view = scanLog(wal, 'rows', { initial: () => 0, evolve: count => count + 1, revision: 1 })
const { count } = await view.update(() => Array.from({ length: 200_000 }, (_, id) => ({ id })))
await wal.close()
console.log(count)
