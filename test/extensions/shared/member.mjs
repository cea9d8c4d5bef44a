// Joins a shared log and obeys lines on stdin: `owner`, `append`, `count` or `close`. Answers each with one line.
// Usage: member.mjs <library directory> <log directory>
import { createInterface } from 'node:readline'

const [library, directory] = process.argv.slice(2)
const { json } = await import(`${library}/index.js`)
const { shareWal } = await import(`${library}/shared.js`)

const options = { encoding: json(), timeoutMs: 100_000, fileMode: 0o660 }
const wal = await shareWal(directory, options).catch(error => {
  console.log(error.code)
  process.exit()
})
console.log('ready')
process.once('SIGTERM', () => wal.close().then(() => process.exit()))
const commands = {
  owner: () => wal.isOwner,
  append: () => wal.append('entry'),
  count: async () => (await wal.replay().toArray()).length,
  close: () => wal.close().then(() => 'closed'),
}
for await (const line of createInterface(process.stdin)) console.log(String(await commands[line]()))
