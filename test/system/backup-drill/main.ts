// The drill's child process: `record <directory>` or `simulate <seeds>`.
import { setTimeout as sleep } from 'node:timers/promises'
import { openRecorder, record } from './recorder.js'
import { drill } from './simulated.js'

const [command, argument] = process.argv.slice(2)
if (command === 'record') {
  process.on('disconnect', () => process.exit())
  const wal = await openRecorder(argument!)
  setInterval(() => wal.firstIndex > 1 && process.send!(wal.committedIndex), 50)
  await record(wal, () => sleep(4))
} else {
  // The timers of a log do not keep its process alive.
  setInterval(() => undefined, 1000)
  for (let seed = 1; seed <= Number(argument); seed++) {
    console.log(`seed ${seed}`)
    await drill(seed)
  }
  process.exit(0)
}
