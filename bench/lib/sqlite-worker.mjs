// SQLite with its writes in a worker thread. Reads use a second connection on the main thread, which WAL mode never blocks.
import { once } from 'node:events'
import { isMainThread, parentPort, receiveMessageOnPort, Worker, workerData } from 'node:worker_threads'
import { stores } from './stores.mjs'

const open = directory => stores.SQLite({ directory, payload: 'json', lockingMode: 'NORMAL' })

export async function sqliteInWorker({ directory }) {
  const reader = await open(directory)
  const worker = new Worker(new URL(import.meta.url), { workerData: directory })
  await once(worker, 'message')
  const waiting = []
  worker.on('message', count => {
    for (const resolve of waiting.splice(0, count)) resolve()
  })
  function append(value) {
    worker.postMessage(value)
    return new Promise(resolve => waiting.push(resolve))
  }
  return {
    ...reader,
    append,
    appendAlone: append,
    async close() {
      await worker.terminate()
      reader.close()
    },
  }
}

if (!isMainThread) {
  const writer = await open(workerData)
  // Everything that arrived during the previous commit shares the next one.
  parentPort.on('message', first => {
    const values = [first]
    for (let next = receiveMessageOnPort(parentPort); next; next = receiveMessageOnPort(parentPort))
      values.push(next.message)
    if (values.length === 1) writer.appendAlone(first)
    else writer.appendBatch(values)
    parentPort.postMessage(values.length)
  })
  parentPort.postMessage('ready')
}
