import { connect } from 'node:net'

/** Uses raw sockets, because an HTTP client would cost more than the server. Each response must fit in one packet. */
export function rawHttpClient(port) {
  const idle = []
  return {
    /** Sends a request on a free connection, and resolves with the milliseconds until its response. */
    send(method) {
      const socket = idle.pop() ?? connect(port, '127.0.0.1').setNoDelay()
      const start = performance.now()
      socket.write(`${method} / HTTP/1.1\r\nHost: bench\r\nContent-Length: 0\r\n\r\n`)
      return new Promise(resolve =>
        socket.once('data', () => {
          idle.push(socket)
          resolve(performance.now() - start)
        }),
      )
    },
    disconnect() {
      for (const socket of idle.splice(0)) socket.destroy()
    },
  }
}
