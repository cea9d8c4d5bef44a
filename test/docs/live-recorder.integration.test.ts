// Feeds the live recorder faster than it can store, so that its buffers are full when a connection ends.
import { once } from 'node:events'
import { type AddressInfo, createServer } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import { expect, it, onTestFinished } from 'vitest'
import { startProgram } from '../helpers/program.js'
import { replaceOnce } from '../helpers/replace.js'
import { recipeCode, writeProgram } from './programs.js'

const LINE = '{"time":"2010-01-01T06:00:00Z","celsius":3.5}\n'

/** Prints how many whole lines each socket has read. The second connection is ended by SIGTERM, while the log is full. */
const PROBE = `
  socket.on('close', () => console.log(Math.floor(socket.bytesRead / ${LINE.length}) + ' lines'))
  if (wal.lastIndex > 0) wal.once('pause', () => process.emit('SIGTERM'))
`

async function countLostLines(code: string): Promise<number> {
  let connections = 0
  const server = createServer(async socket => {
    const isFirst = ++connections === 1
    socket.on('error', () => undefined).write(LINE.repeat(isFirst ? 5000 : 100_000))
    if (isFirst) await sleep(100).then(() => socket.resetAndDestroy())
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  onTestFinished(() => void server.close())

  const forNode20 = `${replaceOnce(code, 'await using wal', 'const wal')}await wal.close()`
  const slow = replaceOnce(forNode20, 'SAVE_INTERVAL_MS = 100', 'SAVE_INTERVAL_MS = 1000')
  const cwd = writeProgram(replaceOnce(slow, 'socket.setKeepAlive(', `${PROBE}socket.setKeepAlive(`))
  const program = startProgram(cwd, 'main.mjs', `${(server.address() as AddressInfo).port}`)
  expect(await program.ended, program.stderr).toBe(0)

  const total = (pattern: RegExp) => program.stdout.match(pattern)!.reduce((sum, count) => sum + Number(count), 0)
  return total(/\d+(?= lines)/g) - total(/\d+(?= readings)/g)
}

it('stores every whole line that it has read before a reset or SIGTERM', async () => {
  expect(await countLostLines(recipeCode('live-recorder'))).toBe(0)
})

it("loses lines if it does not empty the socket's buffer", async () => {
  const broken = replaceOnce(recipeCode('live-recorder'), 'let chunk = socket.read()', 'let chunk = null')
  expect(await countLostLines(broken)).toBeGreaterThan(0)
})
