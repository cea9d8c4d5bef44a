// Creates an empty log in NATS JetStream. Run it once, by hand, before the first start of the hosts.
//
//   node create-log.ts NAME [--max-mib MEBIBYTES] [SERVER]...
//
// Never put it in a start script. After the loss of all servers, it would start an empty log in place of your restore.
import { parseArgs } from 'node:util'
import { connect } from '@nats-io/transport-node'
import { json } from 'walrus-wal'
import { openJetStreamWal } from 'walrus-wal/jetstream'

const LOCAL_SERVERS = ['127.0.0.1:4222', '127.0.0.1:4223', '127.0.0.1:4224']

const { values, positionals } = parseArgs({ allowPositionals: true, options: { 'max-mib': { type: 'string' } } })
const [name = '', ...servers] = positionals
if (name === '') throw new Error('Arguments: NAME [--max-mib MEBIBYTES] [SERVER]...')

const connection = await connect({ servers: servers.length > 0 ? servers : LOCAL_SERVERS, waitOnFirstConnect: true })
try {
  const wal = await openJetStreamWal(connection, name, {
    encoding: json(),
    // The hard bound, at which writes pause. Without it, the log can fill the servers.
    maxBytes: values['max-mib'] === undefined ? undefined : Number(values['max-mib']) * 2 ** 20,
    // If the log exists and has a writer, fail instead of waiting as a standby.
    lockTimeoutMs: 0,
  })
  console.log(`The log ${name} is ready. Its last index is ${wal.lastIndex}.`)
  await wal.close()
} finally {
  await connection.close()
}
