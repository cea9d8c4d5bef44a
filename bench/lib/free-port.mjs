import { randomInt } from 'node:crypto'
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { createServer } from 'node:net'

/** Below the ephemeral ports, which a proxy or an outgoing connection could take before the server binds. */
const END_PORT = 30_000
/** Above 10080, the highest port that fetch() refuses. */
const FIRST_PORT = 10_100

/**
 * Returns a TCP port for a server that starts later. The contenders are set up at the same time, so a probe alone could
 * give two of them the same port. As in the tests, the UDP port with the same number reserves it until this process ends.
 */
export async function freePort() {
  while (true) {
    const port = randomInt(FIRST_PORT, END_PORT)
    const reservation = createSocket('udp4').unref()
    const probe = createServer()
    try {
      await once(reservation.bind(port, '127.0.0.1'), 'listening')
      await once(probe.listen(port, '127.0.0.1'), 'listening')
      await once(probe.close(), 'close')
      return port
    } catch (error) {
      reservation.close()
      if (error.code !== 'EADDRINUSE') throw error
    }
  }
}
