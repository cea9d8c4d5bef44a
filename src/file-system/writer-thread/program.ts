/**
 * Source code of the writer thread. It runs each `Request` with the synchronous node:fs API and posts a `Reply`.
 *
 * It is a string because bundlers lose separate worker files. Function.toString() would not work either: compilers and
 * coverage tools insert references to helpers that do not exist in the worker.
 */
export const PROGRAM = `'use strict'
const { workerData, parentPort } = require('node:worker_threads')
const fs = require('node:fs')
const memory = Buffer.from(workerData)
parentPort.on('message', ({ name, args }) => {
  const [first, ...rest] = args
  try {
    const call = fs[name + 'Sync']
    const result = name === 'read' || name === 'write' ? call(first, memory, ...rest) : call(first, ...rest)
    // Reduce a Stats object to the fields that the log uses.
    const { mode, size, dev, ino, nlink, uid, gid, mtimeNs } = Object(result)
    parentPort.postMessage({ value: mode === undefined ? result : { mode, size, dev, ino, nlink, uid, gid, mtimeNs } })
  } catch (error) {
    const fields = { message: error.message }
    for (const field of ['code', 'errno', 'syscall', 'path', 'dest']) {
      if (error[field] !== undefined) fields[field] = error[field]
    }
    parentPort.postMessage({ error: fields })
  }
})
parentPort.postMessage('ready')
`
