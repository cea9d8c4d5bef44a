// Tails a log in its own process. For each count that it is sent, it reports when that many entries arrived.
import { openSync, readSync, watch } from 'node:fs'
import { join } from 'node:path'
import { importBuild } from './stores.mjs'

const { isByHand, root, directory } = JSON.parse(process.argv[2])
let round

process.on('disconnect', () => process.exit())
process.on('message', count => {
  round = { count, arrivals: [], startUsage: process.cpuUsage() }
  process.send('ready')
})

function receive({ seq }) {
  const { count, arrivals, startUsage } = round
  if (seq !== arrivals.length) throw new Error(`Entry ${seq} arrived out of order`)
  // All processes share this clock.
  if (arrivals.push(Number(process.hrtime.bigint())) < count) return
  const { user, system } = process.cpuUsage(startUsage)
  process.send({ arrivals, cpuMs: (user + system) / 1000 })
}

/** The least that a tail can do: read the published length, and then the new lines. It checks nothing. */
function tailByHand() {
  const [log, length] = ['log', 'length'].map(name => openSync(join(directory, name)))
  const buffer = Buffer.alloc(2 ** 20)
  let position = 0
  watch(join(directory, 'length'), () => {
    readSync(length, buffer, 0, 8, 0)
    const bytes = readSync(log, buffer, 0, buffer.readDoubleLE() - position, position)
    position += bytes
    for (const line of buffer.toString('utf8', 0, bytes).split('\n').slice(0, -1)) receive(JSON.parse(line))
  })
  process.send('ready')
}

async function tailLog() {
  const { followWal, json } = await importBuild(root)
  const follower = await followWal(directory, { encoding: json() })
  process.send('ready')
  for await (const { data } of follower.tail()) receive(data)
}

await (isByHand ? tailByHand() : tailLog())
