#!/bin/sh
# @platformatic/kafka 2.15.0 (npm) with Kafka 4.3.1 (Maven Central). Needs Node.js 22.22, Java 17 and Maven.
#
# A stream with mode 'manual' and fallbackMode 'fail' has read offsets 0 to 2 of a topic. While it is paused, the topic is
# deleted, created again and given six records. The client picks up the new topic id but keeps its offset, so it skips the
# first three records without an error. A partition that is added later is read from its end, also without an error.
#
# Output seen:
#   re-created topic: old0 old1 old2 new3 new4 new5
#   added partition: late3
set -eu
directory=$(mktemp -d)
server=
trap '[ -z "$server" ] || { kill -9 $server; wait; }; rm -rf "$directory"' EXIT
cd "$directory"
cat >pom.xml <<'END'
<project><modelVersion>4.0.0</modelVersion><groupId>a</groupId><artifactId>a</artifactId><version>0</version><dependencies>
<dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>4.3.1</version></dependency>
</dependencies></project>
END
mvn -q -B -DoutputDirectory=jars org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies >&2
port=$((30000 + $$ % 1000 * 2))
cat >server.properties <<END
process.roles=broker,controller
node.id=1
listeners=PLAINTEXT://127.0.0.1:$port,CONTROLLER://127.0.0.1:$((port + 1))
controller.listener.names=CONTROLLER
controller.quorum.voters=1@127.0.0.1:$((port + 1))
log.dirs=data
log.cleaner.dedupe.buffer.size=2097152
group.initial.rebalance.delay.ms=0
offsets.topic.num.partitions=1
offsets.topic.replication.factor=1
transaction.state.log.num.partitions=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
END
export CLASSPATH='jars/*' JDK_JAVA_OPTIONS='-Xmx256m -XX:TieredStopAtLevel=1'
java kafka.tools.StorageTool format -c server.properties -t AAAAAAAAAAAAAAAAAAAAZA >server.log 2>&1
java kafka.Kafka server.properties >>server.log 2>&1 &
server=$!
echo '{}' >package.json
npm install --silent --no-audit --no-fund --ignore-scripts @platformatic/kafka@2.15.0
cat >main.mjs <<'END'
import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import { Admin, Consumer, Producer, stringSerializers } from '@platformatic/kafka'

const client = { clientId: 'a', bootstrapBrokers: [process.argv[2]], retries: 200, retryDelay: 500, timeout: 60_000 }
const admin = new Admin(client)
const create = topic => admin.createTopics({ topics: [topic], partitions: 1, replicas: 1 })
const send = (topic, partition, values) =>
  new Producer({ ...client, serializers: stringSerializers, idempotent: true }).send({
    messages: values.split(' ').map(value => ({ topic, partition, value })),
  })
async function until(condition) {
  for (let tries = 0; !condition(); tries++) await (tries < 1000 ? sleep(100) : Promise.reject(new Error(`${condition}`)))
}
async function consume(topic) {
  const consumer = new Consumer({ ...client, groupId: topic, maxWaitTime: 100, metadataMaxAge: 500 })
  const offsets = [{ topic, partition: 0, offset: 0n }]
  const stream = await consumer.consume({ topics: [topic], mode: 'manual', offsets, fallbackMode: 'fail', autocommit: false })
  const values = []
  stream.on('data', ({ value }) => values.push(`${value}`))
  return { consumer, stream, values }
}

await create('a')
await send('a', 0, 'old0 old1 old2')
const a = await consume('a')
await until(() => a.values.length === 3)
a.stream.pause()
await sleep(3000) // Lets the last fetch return.
await admin.deleteTopics({ topics: ['a'] })
await create('a')
await send('a', 0, 'new0 new1 new2 new3 new4 new5')
await sleep(1000) // Lets the cached metadata expire.
a.stream.resume()
await until(() => a.values.includes('new5'))
console.log('re-created topic:', ...a.values)

await create('b')
const b = await consume('b')
await once(b.stream, 'fetch')
await admin.createPartitions({ topics: [{ name: 'b', count: 2 }] })
await sleep(3000)
await send('b', 1, 'late0 late1 late2')
// Any rebalance assigns the new partition.
await b.consumer.joinGroup({})
await until(() => b.stream.offsetsToFetch.has('b:1'))
await send('b', 1, 'late3')
await until(() => b.values.includes('late3'))
console.log('added partition:', ...b.values)
process.exit()
END
node main.mjs 127.0.0.1:$port | tee output
diff - output <<'END'
re-created topic: old0 old1 old2 new3 new4 new5
added partition: late3
END
