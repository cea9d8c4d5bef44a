import { writeWorkload } from '../helpers/samples/run-examples.js'

export type Message = { readings: { data: { number: number } }[] } | { lost: { firstIndex: number; lastIndex: number } }

/**
 * The sensor buffer with a sensor that never waits. Its arguments are the directory, the URL, `whenFull` and the number of
 * the last reading. A reading's number equals its index, so that a sink can find gaps. It reports when the buffer is full.
 */
export function writeSensorProgram(compiled: string): string {
  const workload = `
    const [directory, url, whenFull, last] = process.argv.slice(2)
    console.error = () => {} // The example prints each retry.
    async function* sensor(first) {
      for (let number = first; number <= Number(last); number++) yield { number, samples: Array(100).fill(number % 1000) }
    }
    const wal = await openBuffer(directory, whenFull)
    wal.on('pause', ({ error }) => report('paused for ' + error.heldBy?.join(', ')))
    wal.on('drop', () => report('dropped entries'))
    await forward(sensor(wal.lastIndex + 1), wal, url)
    await wal.close()`
  return writeWorkload(compiled, 'store-and-forward/sensor-buffer', workload)
}
