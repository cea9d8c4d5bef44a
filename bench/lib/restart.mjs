// Prints the CPU milliseconds that a new process needs to import a store, open it and complete one command.
// Imports nothing else before that, because a module that is already loaded would be free for the store.
const { name, root, directory, key, crash } = JSON.parse(process.argv[2])
const event = { type: 'OrderPlaced' }

const commands = {
  async 'walrus-wal'() {
    const { openWal, json } = await import(`file://${root}/dist/index.js`)
    const wal = await openWal(directory, { encoding: json() })
    const { length } = await wal.replay({ key }).toArray()
    await wal.append(event, { key, expectedVersion: length })
    return { length, store: wal }
  },
  async SQLite() {
    const { default: Database } = await import('better-sqlite3')
    const db = new Database(`${directory}/events.db`)
    db.pragma('synchronous = FULL')
    const texts = db.prepare('SELECT data FROM events WHERE key = ? ORDER BY version').pluck().all(key)
    const { length } = texts.map(text => JSON.parse(text))
    db.prepare('INSERT INTO events (key, version, data) VALUES (?, ?, ?)').run(key, length + 1, JSON.stringify(event))
    return { length, store: db }
  },
}

const start = process.cpuUsage()
const { length, store } = await commands[name]()
const { user, system } = process.cpuUsage(start)
if (length !== 20) throw new Error(`Expected 20 events, got ${length}`)
console.log((user + system) / 1000)
if (crash) process.kill(process.pid, 'SIGKILL')
await store.close()
