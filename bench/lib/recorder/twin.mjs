// examples/6-recorder.ts without a log. It checks each new reading with the same schema, and prints the same report.
// A rerun skips the stored lines, and checks them with a CRC.
//
// A store has `progress`, which is the count and the CRC of its lines, and the methods `add(runs)` and `finish()`.
// A run is the consecutive readings of one day within one read of the file.
import { createReadStream } from 'node:fs'
import { crc32 } from 'node:zlib'
import { z } from 'zod'

const schema = z.object({ time: z.iso.datetime(), celsius: z.number() })

const [config, file, directory] = process.argv.slice(2)
const { module, ...options } = JSON.parse(config)
const { openStore } = await import(module)
const store = await openStore(directory, options)

let lines = 0
let crc = 0

function toRuns(texts) {
  const runs = []
  for (const text of texts) {
    lines++
    crc = crc32(text, crc)
    if (lines === store.progress.lines && crc !== store.progress.crc) throw new Error('The input has changed')
    if (lines <= store.progress.lines) continue

    const { time, celsius } = schema.parse(JSON.parse(text))
    const day = time.slice(0, 'YYYY-MM-DD'.length)
    if (runs.at(-1)?.day !== day) runs.push({ day, texts: [], values: [] })
    const run = runs.at(-1)
    run.texts.push(text)
    run.values.push(celsius)
    run.lines = lines
    run.crc = crc
  }
  return runs
}

let unfinished = ''
for await (const chunk of createReadStream(file, 'utf8')) {
  const texts = (unfinished + chunk).split('\n')
  unfinished = texts.pop()
  await store.add(toRuns(texts))
}

const { days, newest } = await store.finish()
for (const { day, count, sum } of days) console.log(`${day}: ${count} readings, mean ${(sum / count).toFixed(3)} °C`)
for (const [i, text] of newest.entries()) {
  const { time, celsius } = JSON.parse(text)
  console.log(`entry ${lines - newest.length + 1 + i}: ${celsius} °C at ${time}`)
}
