// Usage: bash test/system/platforms/node.sh s390x test/system/platforms/big-endian.mjs
import assert from 'node:assert/strict'
import { endianness } from 'node:os'
import { fileURLToPath } from 'node:url'
import { followWal, openWal } from 'walrus-wal'
import { inspectWal, verifyWal } from 'walrus-wal/admin'

assert.equal(endianness(), 'BE')
const directory = fileURLToPath(new URL('../../../build/big-endian', import.meta.url))
for (const call of [openWal, followWal, inspectWal, verifyWal])
  await assert.rejects(call(directory), { code: 'WAL_UNSUPPORTED', message: /little-endian/ })
console.log(`${process.arch}: refused`)
