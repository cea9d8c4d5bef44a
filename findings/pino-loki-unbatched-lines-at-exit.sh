#!/bin/sh
# pino-loki 3.0.0 with pino 10.4.0 (npm), and a stub server that accepts every push at once.
#
# A program logs 100 lines and ends normally. With the default batching, the transport sends them when it closes. With
# `batching: false`, which is documented to send each line immediately, it does not wait for its requests. Lines are
# lost, although the program reports nothing and exits with 0. How many arrive depends on timing.
#
# Output seen:
#   default batching: exit code 0, stderr empty, all lines received
#   batching false: exit code 0, stderr empty, lines lost
set -eu
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
echo '{}' >package.json
npm install --silent --no-audit --no-fund --ignore-scripts pino@10.4.0 pino-loki@3.0.0
cat >program.mjs <<'END'
import pino from 'pino'

const logger = pino(pino.transport({ target: 'pino-loki', options: JSON.parse(process.argv[2]) }))
for (let number = 1; number <= 100; number++) logger.info({ number }, 'reading')
END
cat >main.mjs <<'END'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { createServer } from 'node:http'
import { json, text } from 'node:stream/consumers'
import { setTimeout as sleep } from 'node:timers/promises'

let received = 0
const server = createServer(async (request, response) => {
  const { streams } = await json(request).catch(() => ({ streams: [] }))
  for (const { values } of streams) received += values.length
  response.writeHead(204).end()
})
await once(server.listen(0, '127.0.0.1'), 'listening')
const host = `http://127.0.0.1:${server.address().port}`

for (const [name, options] of [['default batching', { host }], ['batching false', { host, batching: false }]]) {
  received = 0
  const program = spawn(process.execPath, ['program.mjs', JSON.stringify(options)])
  const [stderr, [code]] = await Promise.all([text(program.stderr), once(program, 'exit')])
  await sleep(1000)
  console.error(`${name}: ${received} of 100`)
  console.log(`${name}: exit code ${code}, stderr ${stderr || 'empty'}, ${received === 100 ? 'all lines received' : 'lines lost'}`)
}
server.close()
END
timeout 90 node main.mjs >output
cat output
diff - output <<'END'
default batching: exit code 0, stderr empty, all lines received
batching false: exit code 0, stderr empty, lines lost
END
