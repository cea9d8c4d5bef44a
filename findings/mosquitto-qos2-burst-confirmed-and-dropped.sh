#!/bin/sh
# Mosquitto 2.0.20 (conda-forge) with its default limits, and mqtt 5.17.0 (npm) speaking MQTT 3.1.1.
#
# A client publishes 200 messages with QoS 2 ("exactly once") to a connected subscriber. If it waits for each
# confirmation, all arrive. If it publishes them together, the broker confirms all of them but drops those beyond
# max_inflight_messages (20). MQTT 3.1.1 has no way to announce that limit or to refuse a message, so the publisher sees
# no error. A sender that drains a backlog must limit the messages in flight by itself.
#
# Output seen:
#   one at a time: 200 confirmed, 200 received
#   together: 200 confirmed, 20 received
set -eu
directory=$(mktemp -d)
server=
trap '[ -z "$server" ] || { kill $server; wait; }; rm -rf "$directory"' EXIT
cd "$directory"
micromamba create -y -q -p "$directory/mosquitto" -c conda-forge mosquitto=2.0.20 >&2
echo '{}' >package.json
npm install --silent --no-audit --no-fund --ignore-scripts mqtt@5.17.0
port=$(node -e "const s = net.createServer().listen(0, '127.0.0.1', () => { console.log(String(s.address().port)); s.close() })")
printf 'listener %s 127.0.0.1\nallow_anonymous true\nset_tcp_nodelay true\n' "$port" >mosquitto.conf
mosquitto/sbin/mosquitto -c mosquitto.conf 2>server.log &
server=$!
until grep -q running server.log; do kill -0 $server; sleep 0.2; done
cat >main.mjs <<'END'
import mqtt from 'mqtt'

const connect = () => mqtt.connectAsync(`mqtt://127.0.0.1:${process.argv[2]}`, { protocolVersion: 4 })
const publisher = await connect()
const subscriber = await connect()
await subscriber.subscribeAsync('readings', { qos: 2 })

for (const mode of ['one at a time', 'together']) {
  let confirmed = 0
  let received = 0
  const { promise: ended, resolve: end } = Promise.withResolvers()
  subscriber.removeAllListeners('message')
  subscriber.on('message', (topic, payload) => (String(payload) === 'end' ? end() : received++))

  const publishes = []
  for (let number = 1; number <= 200; number++) {
    publishes.push(publisher.publishAsync('readings', String(number), { qos: 2 }).then(() => confirmed++))
    if (mode === 'one at a time') await publishes.at(-1)
  }
  await Promise.all(publishes)

  // A topic is ordered, so no earlier message can arrive after this one.
  await publisher.publishAsync('readings', 'end', { qos: 2 })
  await ended
  console.log(`${mode}: ${confirmed} confirmed, ${received} received`)
}
await publisher.endAsync()
await subscriber.endAsync()
END
timeout 90 node main.mjs "$port" >output
cat output
diff - output <<'END'
one at a time: 200 confirmed, 200 received
together: 200 confirmed, 20 received
END
