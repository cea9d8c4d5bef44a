#!/bin/sh
# mqtt-jsonl-store 0.3.1 (npm), with its default options.
#
# The store keeps the unacknowledged packets of MQTT.js on disk, and put() is documented to call back once a packet has
# been stored. It calls back while the packet is only in memory. The file is written once a minute, or after 2,000
# changes, so a process that is killed 10 s after the last callback has stored nothing. close() does write the file.
#
# Output seen:
#   close: 500 confirmed, 500 found after a restart
#   kill: 500 confirmed, 0 found after a restart
set -eu
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
echo '{}' >package.json
npm install --silent --no-audit --no-fund --ignore-scripts mqtt-jsonl-store@0.3.1
cat >main.mjs <<'END'
import { fork } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import { Manager } from 'mqtt-jsonl-store'

async function write(ending) {
  const manager = new Manager(ending)
  await manager.open()
  const put = promisify(manager.outgoing.put.bind(manager.outgoing))
  let confirmed = 0
  for (let messageId = 1; messageId <= 500; messageId++) {
    await put({ cmd: 'publish', qos: 1, topic: 'readings', payload: String(messageId), messageId })
    confirmed++
  }
  process.send(confirmed)

  if (ending === 'close') await manager.close()
  else await sleep(60_000)
}

async function compare() {
  for (const ending of ['close', 'kill']) {
    mkdirSync(ending)
    const writer = fork('main.mjs', [ending])
    const exited = once(writer, 'exit')
    const [confirmed] = await once(writer, 'message')
    if (ending === 'kill') setTimeout(() => writer.kill('SIGKILL'), 10_000)
    await exited

    // The lock of a killed process becomes stale after 2 s.
    await sleep(3000)
    const manager = new Manager(ending)
    await manager.open()
    const found = await manager.outgoing.createStream().toArray()
    await manager.close()
    console.log(`${ending}: ${confirmed} confirmed, ${found.length} found after a restart`)
  }
}

await (process.argv[2] === undefined ? compare() : write(process.argv[2]))
END
timeout 90 node main.mjs >output
cat output
diff - output <<'END'
close: 500 confirmed, 500 found after a restart
kill: 500 confirmed, 0 found after a restart
END
