#!/bin/sh
# mqtt 5.17.0 (npm), with Mosquitto 2.0.20 (conda-forge), which by default forgets its sessions at a restart.
#
# A subscriber is still handling message A when the broker restarts. The client reconnects, is told that its session is
# gone, and receives B under the packet id that A had. When the handler of A finishes, the client sends its PUBACK on the
# new connection, and the broker deletes B. So B is not redelivered, although it has QoS 1 and its handler never finished.
#
# Output seen:
#   no handler finishes: B is redelivered
#   the handler of A finishes: B is lost
set -eu
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
micromamba create -y -q -p "$directory/mosquitto" -c conda-forge mosquitto=2.0.20 >&2
echo '{}' >package.json
npm install --silent --no-audit --no-fund --ignore-scripts mqtt@5.17.0
port=$(node -e "const s = net.createServer().listen(0, '127.0.0.1', () => { console.log(String(s.address().port)); s.close() })")
printf 'listener %s 127.0.0.1\nallow_anonymous true\n' "$port" >mosquitto.conf
cat >main.mjs <<'END'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import mqtt from 'mqtt'

const startBroker = () => spawn('mosquitto/sbin/mosquitto', ['-c', 'mosquitto.conf'], { stdio: 'ignore' })
let broker = startBroker()
process.on('exit', () => broker.kill())

const connect = options => mqtt.connect(`mqtt://127.0.0.1:${process.argv[2]}`, options).on('error', () => {})
const subscribed = client => new Promise(resolve => client.on('packetreceive', ({ cmd }) => cmd === 'suback' && resolve()))
const nextMessage = client =>
  new Promise(resolve => (client.handleMessage = ({ payload }, finish) => resolve({ text: String(payload), finish })))
const publisher = connect()

for (const mode of ['no handler finishes', 'the handler of A finishes']) {
  const session = { clientId: mode, clean: false }
  const publish = text => publisher.publishAsync(mode, text, { qos: 1 })
  const subscriber = connect(session)
  await new Promise(resolve => subscriber.once('connect', resolve))
  await subscriber.subscribeAsync(mode, { qos: 1 })
  const [a] = await Promise.all([nextMessage(subscriber), publish('A')])

  broker.kill()
  await once(broker, 'close')
  broker = startBroker()
  await subscribed(subscriber)
  await Promise.all([nextMessage(subscriber), publish('B')])
  if (mode === 'the handler of A finishes') a.finish()
  await sleep(1000) // The broker does not confirm an acknowledgement.
  await subscriber.endAsync(true)

  await publish('C')
  const successor = connect(session)
  const { text } = await nextMessage(successor)
  console.log(`${mode}: B is ${text === 'B' ? 'redelivered' : 'lost'}`)
  await successor.endAsync(true)
}
process.exit()
END
timeout 90 node main.mjs "$port" >output
cat output
diff - output <<'END'
no handler finishes: B is redelivered
the handler of A finishes: B is lost
END
