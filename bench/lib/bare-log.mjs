// The least that a durable append can cost if it leaves the event loop free: a checksum, and one O_DSYNC write in the thread
// pool for each commit. It has no lock, no recovery, no segments and no readers.
import assert from 'node:assert/strict'
import { closeSync, constants, openSync, readFileSync, write } from 'node:fs'
import { join } from 'node:path'
import { crc32 } from 'node:zlib'

const HEADER_BYTES = 8
/** A write into allocated space changes no file size, so its sync needs no commit of the file system's journal. */
const ZEROS = Buffer.alloc(64 * 1024)

export function openBareLog({ directory }) {
  const path = join(directory, 'log')
  const fd = openSync(path, constants.O_CREAT | constants.O_RDWR | constants.O_DSYNC)
  const buffer = Buffer.alloc(4 * 2 ** 20)
  let end = 0
  let allocated = 0
  let waiting = []
  let next
  let isCommitting = false

  function writeAt(position, bytes, length, onWritten) {
    write(fd, bytes, 0, length, position, (error, written) => {
      assert.ifError(error)
      assert.equal(written, length)
      onWritten()
    })
  }

  function commit() {
    if (allocated - end < ZEROS.length / 2) {
      const position = Math.max(allocated, end)
      allocated = position + ZEROS.length
      return writeAt(position, ZEROS, ZEROS.length, commit)
    }
    const { resolve } = next
    const length = HEADER_BYTES + buffer.write(waiting.join('\n'), HEADER_BYTES)
    buffer.writeUInt32LE(length, 0)
    buffer.writeUInt32LE(crc32(buffer.subarray(HEADER_BYTES, length)), 4)
    waiting = []
    writeAt(end, buffer, length, () => {
      end += length
      resolve()
      scheduleCommit()
    })
  }

  function scheduleCommit() {
    isCommitting = waiting.length > 0
    if (isCommitting) setImmediate(commit)
  }

  return {
    append(value) {
      if (waiting.length === 0) next = Promise.withResolvers()
      waiting.push(JSON.stringify(value))
      if (!isCommitting) scheduleCommit()
      return next.promise
    },
    /** Counts the entries in the file, and verifies their checksums. */
    lastIndex() {
      const bytes = readFileSync(path)
      let count = 0
      for (let at = 0; at < end; at += bytes.readUInt32LE(at)) {
        const payload = bytes.subarray(at + HEADER_BYTES, at + bytes.readUInt32LE(at))
        assert.equal(crc32(payload), bytes.readUInt32LE(at + 4))
        count += payload.toString().split('\n').length
      }
      return count
    },
    close: () => closeSync(fd),
  }
}
