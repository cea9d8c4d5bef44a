// Reads a log again: from an index, backwards, and by key. Unlike a tail, a replay ends at the last entry.
import { json, openWal } from 'walrus-wal'

const wal = await openWal('data/temperatures', { encoding: json<{ celsius: number }>() })

// append() resolves with the entry's index, once the entry has been fsynced.
await wal.append({ celsius: 18 }, { key: 'kitchen' })
const noon = await wal.append({ celsius: 21 }, { key: 'kitchen' })
await wal.append({ celsius: 12 }, { key: 'cellar' })

console.log(`From index ${noon}:`)
for await (const { index, key, data } of wal.replay({ from: noon })) {
  console.log(index, key, data.celsius) // 2 kitchen 21, 3 cellar 12
}

console.log('The kitchen, newest first:')
for await (const { index, data } of wal.replay({ key: 'kitchen', reverse: true })) {
  console.log(index, data.celsius) // 2 21, 1 18
}

// To continue after a restart, store a position. Unlike an index, it is refused if a restore has replaced its entry.
const position = await wal.entryId(noon)
console.log('After the position:')
for await (const { index, key } of wal.replay({ from: { position } })) {
  console.log(index, key) // 3 cellar
}

await wal.close()
