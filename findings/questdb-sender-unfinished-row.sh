#!/bin/sh
# @questdb/nodejs-client 4.2.0 (npm), with a stub server that accepts every write.
#
# When the sender refuses a value (here 2.5 for an integer column), it keeps the unfinished row. Every later row is valid
# but fails in table(), even after a successful flush(), until reset() is called. A loop that dead-letters each row that
# throws therefore discards all the rows after the first refusal.
#
# Output seen:
#   1: buffered
#   2.5: Value must be an integer, received 2.5
#   3: Table name has already been set
#   flush()
#   4: Table name has already been set
#   reset()
#   5: buffered
#   sent: ["readings count=1i\n","readings count=5i\n"]
set -eu
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
echo '{}' >package.json
npm install --silent --no-audit --no-fund --ignore-scripts @questdb/nodejs-client@4.2.0
cat >main.mjs <<'END'
import { once } from 'node:events'
import { createServer } from 'node:http'
import { Sender } from '@questdb/nodejs-client'

const bodies = []
const server = createServer(async (request, response) => {
  bodies.push(Buffer.concat(await request.toArray()).toString())
  response.writeHead(204).end()
})
await once(server.listen(0, '127.0.0.1'), 'listening')
const sender = await Sender.fromConfig(`http::addr=127.0.0.1:${server.address().port};protocol_version=1;auto_flush=off`)
async function add(count) {
  try {
    await sender.table('readings').intColumn('count', count).atNow()
    console.log(`${count}: buffered`)
  } catch (error) {
    console.log(`${count}: ${error.message}`)
  }
}
await add(1)
await add(2.5)
await add(3)
await sender.flush()
console.log('flush()')
await add(4)
sender.reset()
console.log('reset()')
await add(5)
await sender.flush()
console.log(`sent: ${JSON.stringify(bodies)}`)
process.exit()
END
timeout 60 node main.mjs >output
cat output
diff - output <<'END'
1: buffered
2.5: Value must be an integer, received 2.5
3: Table name has already been set
flush()
4: Table name has already been set
reset()
5: buffered
sent: ["readings count=1i\n","readings count=5i\n"]
END
