import { describe } from 'vitest'
import { followJetStreamWal, openJetStreamWal } from '../../src/extensions/jetstream/index.js'
import { json } from '../../src/index.js'
import { uniqueName } from '../helpers/jetstream/logs.js'
import { oneServer } from '../helpers/jetstream/one-server.js'
import { closeAfterEach } from '../helpers/open-log.js'
import { startSuite } from './start-suite.js'

const nats = oneServer()
const track = closeAfterEach()
const encoding = json()

describe.each(['writer', 'follower'])('on a JetStream %s', role => {
  async function setUp() {
    const name = uniqueName()
    const writer = track(await openJetStreamWal(nats.nc, name, { encoding }))
    return { writer, reader: role === 'writer' ? writer : track(await followJetStreamWal(nats.nc, name, { encoding })) }
  }
  startSuite(setUp, { canReset: false })
})
