#!/bin/sh
# @platformatic/kafka 2.12.1 and 2.15.0 (npm) with Kafka 4.3.1 (Maven Central). Needs Node.js 22.22, Java 17 and Maven.
#
# One producer aborts and commits transactions in turn. With isolationLevel READ_COMMITTED, 2.12.1 delivers the record of
# the first aborted transaction, though not that of the second. 2.15.0 delivers neither.
#
# Output seen:
#   2.12.1: abort0 commit1 commit3
#   2.15.0: commit1 commit3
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
npm install --silent --no-audit --no-fund --ignore-scripts \
  kafka-2.12.1@npm:@platformatic/kafka@2.12.1 kafka-2.15.0@npm:@platformatic/kafka@2.15.0
cat >main.mjs <<'END'
import { Admin, Producer, stringSerializers } from 'kafka-2.15.0'

const client = { clientId: 'a', bootstrapBrokers: [process.argv[2]], retries: 200, retryDelay: 500, timeout: 60_000 }
await new Admin(client).createTopics({ topics: ['a'], partitions: 1, replicas: 1 })
const producer = new Producer({ ...client, serializers: stringSerializers, idempotent: true, transactionalId: 'a' })
for (const [n, outcome] of ['abort', 'commit', 'abort', 'commit'].entries()) {
  const transaction = await producer.beginTransaction()
  await transaction.send({ messages: [{ topic: 'a', value: outcome + n }] })
  await transaction[outcome]()
}

for (const version of ['2.12.1', '2.15.0']) {
  const { Consumer, FetchIsolationLevels } = await import(`kafka-${version}`)
  const consumer = new Consumer({ ...client, groupId: version, isolationLevel: FetchIsolationLevels.READ_COMMITTED })
  const values = []
  for await (const { value } of await consumer.consume({ topics: ['a'], mode: 'earliest', autocommit: false })) {
    values.push(`${value}`)
    if (values.includes('commit3')) break
  }
  console.log(`${version}:`, ...values)
}
process.exit()
END
timeout 200 node main.mjs 127.0.0.1:$port | tee output
diff - output <<'END'
2.12.1: abort0 commit1 commit3
2.15.0: commit1 commit3
END
