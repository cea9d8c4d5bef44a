// Awaits an operation that never completes. Prints 'end' if the process exits anyway.
import { followWal, openWal } from '../../dist/index.js'

const [directory, what, ref] = process.argv.slice(2)
const options = ref === 'false' ? { ref: false } : {}
const wal = await openWal(directory, { logger: undefined })
await wal.append('a')
const consumer = wal.consumer('a')
const follower = await followWal(directory)
const elsewhere = follower.consumer('a', { directory: `${directory}/elsewhere` })
const consumeForever = async iterable => {
  for await (const _ of iterable);
}
const waits = {
  tail: () => consumeForever(wal.tail(options)),
  tailChunks: () => consumeForever(wal.tail(options).chunks()),
  readable: () => consumeForever(wal.readable(options)),
  chunks: () => consumeForever(consumer.chunks(options)),
  run: () => consumer.run(() => {}, options),
  concurrent: () => consumer.run(() => {}, { ...options, concurrency: 2 }),
  waitForProcessed: () => consumer.waitForProcessed(1, options),
  waitForCaughtUp: () => consumer.waitForCaughtUp(options),
  waitForCommit: () => wal.waitForCommit(2, options),
  tailOfFollower: () => consumeForever(follower.tail(options)),
  readableOfFollower: () => consumeForever(follower.readable(options)),
  runOfFollower: () => elsewhere.run(() => {}, options),
  waitForCommitOfFollower: () => follower.waitForCommit(2, options),
  waitThatWasAborted: async () => {
    await follower.waitForCommit(2, { signal: AbortSignal.timeout(10) }).catch(() => undefined)
    await waits.nothing()
  },
  nothing: () => new Promise(() => undefined),
}
process.on('exit', () => process.stdout.write('end'))
process.stdout.write('waiting ')
await waits[what]()
