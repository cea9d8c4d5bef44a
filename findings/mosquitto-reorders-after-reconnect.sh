#!/bin/sh
# Mosquitto 2.0.11 (Debian 12) and 2.0.20 (conda-forge) with their default limits, and mqtt 5.17.0 (npm).
#
# One publisher sends 51 numbered messages with QoS 1 to one topic, each after the previous one was confirmed. The
# subscriber loses its connection while it handles message 1. After the automatic reconnect, MQTT.js acknowledges both
# deliveries of that message. Mosquitto 2.0.11 then lets a new message overtake queued ones that it has never sent,
# although MQTT promises the order of a topic. A subscriber that drops every number below its highest loses those.
#
# Output seen:
#   2.0.11: 51 received, 10 of them after a later one
#   2.0.20: 51 received, 0 of them after a later one
set -eu
directory=$(mktemp -d)
server=
trap '[ -z "$server" ] || { kill $server; wait; }; rm -rf "$directory"' EXIT
cd "$directory"
apt-get download -qq 'mosquitto=2.0.11-*' libdlt2 libev4 libuv1 libwebsockets17 libwrap0 2>/dev/null
for file in *.deb; do dpkg-deb -x "$file" debian; done
mv debian/usr 2.0.11
micromamba create -y -q -p "$directory/2.0.20" -c conda-forge mosquitto=2.0.20 >&2
echo '{}' >package.json
npm install --silent --no-audit --no-fund --ignore-scripts mqtt@5.17.0
cat >main.mjs <<'END'
import { on, once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import mqtt from 'mqtt'

const [port, version] = process.argv.slice(2)
const publisher = await mqtt.connectAsync(`mqtt://127.0.0.1:${port}`)
const subscriber = await mqtt.connectAsync(`mqtt://127.0.0.1:${port}`, { clientId: 'reader', clean: false })
await subscriber.subscribeAsync('readings', { qos: 1 })
const publish = number => publisher.publishAsync('readings', String(number), { qos: 1 })

const received = new Set()
const deliveries = on(subscriber, 'delivery')
subscriber.handleMessage = ({ payload }, acknowledge) => {
  received.add(Number(payload))
  subscriber.emit('delivery', { acknowledge })
}
const next = async () => (await deliveries.next()).value[0]

for (let number = 1; number <= 50; number++) await publish(number)
const first = await next()
subscriber.stream.destroy()
await once(subscriber, 'close')
first.acknowledge()

const repeated = await next()
await sleep(1000)
repeated.acknowledge()
await sleep(1000) // The broker does not confirm an acknowledgement.
await publish(51)
while (received.size < 51) (await next()).acknowledge()

const late = [...received].filter((number, at, all) => number < Math.max(...all.slice(0, at)))
console.log(`${version}: ${received.size} received, ${late.length} of them after a later one`)
process.exit()
END
for version in 2.0.11 2.0.20; do
  port=$(node -e "const s = net.createServer().listen(0, '127.0.0.1', () => { console.log(String(s.address().port)); s.close() })")
  printf 'listener %s 127.0.0.1\nallow_anonymous true\n' "$port" >mosquitto.conf
  LD_LIBRARY_PATH="$version/lib/$(uname -m)-linux-gnu" "$version/sbin/mosquitto" -c mosquitto.conf 2>server.log &
  server=$!
  until grep -qs "$version running" server.log; do kill -0 $server; sleep 0.2; done
  timeout 90 node main.mjs "$port" "$version" >>output
  kill $server
  wait
  server=
done
cat output
diff - output <<'END'
2.0.11: 51 received, 10 of them after a later one
2.0.20: 51 received, 0 of them after a later one
END
