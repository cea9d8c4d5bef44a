import { createServer, type IncomingMessage, request, type Server, type ServerResponse } from 'node:http'

export type Fault =
  | 'pass'
  | 'drop request'
  | 'drop response'
  | 'duplicate'
  | 'partial body'
  | 'stall response'
  | { status: number; code: string; headers?: Record<string, string> }

/** An HTTP proxy that injects network faults. */
export class FaultProxy {
  fault: (request: { method: string }) => Fault = () => 'pass'
  readonly #server: Server
  readonly #target: number

  private constructor(target: number) {
    this.#target = target
    this.#server = createServer(
      (incoming, outgoing) => void this.#handle(incoming, outgoing).catch(() => outgoing.destroy()),
    )
  }

  static async start(target: number): Promise<FaultProxy> {
    const proxy = new FaultProxy(target)
    await new Promise<void>(resolve => proxy.#server.listen(0, '127.0.0.1', resolve))
    return proxy
  }

  get endpoint(): string {
    return `http://127.0.0.1:${(this.#server.address() as { port: number }).port}`
  }

  stop(): void {
    this.#server.closeAllConnections()
    this.#server.close()
  }

  async #handle(incoming: IncomingMessage, outgoing: ServerResponse): Promise<void> {
    const { method = '' } = incoming
    const fault = this.fault({ method })
    const chunks: Buffer[] = []
    for await (const chunk of incoming) chunks.push(chunk)
    const body = Buffer.concat(chunks)
    if (fault === 'drop request') return void outgoing.destroy()
    if (typeof fault === 'object') {
      outgoing.writeHead(fault.status, fault.headers)
      return void outgoing.end(`<Error><Code>${fault.code}</Code></Error>`)
    }
    if (fault === 'partial body') {
      await this.#forward(incoming, body.subarray(0, body.length >> 1), true).catch(() => undefined)
      return void outgoing.destroy()
    }
    if (fault === 'duplicate') await this.#forward(incoming, body)
    const response = await this.#forward(incoming, body)
    if (fault === 'drop response') return void outgoing.destroy()
    outgoing.writeHead(response.status, response.headers)
    if (fault === 'stall response') return void outgoing.write(response.body.subarray(0, response.body.length >> 1))
    outgoing.end(response.body)
  }

  #forward(
    { method, url: path, headers }: IncomingMessage,
    body: Buffer,
    disconnect = false,
  ): Promise<{ status: number; headers: Record<string, string>; body: Buffer }> {
    return new Promise((resolve, reject) => {
      const sent = request({ host: '127.0.0.1', port: this.#target, method, path, headers }, async response => {
        const chunks: Buffer[] = []
        for await (const chunk of response) chunks.push(chunk)
        const responseHeaders: Record<string, string> = {}
        for (const [name, value] of Object.entries(response.headers))
          if (typeof value === 'string' && !/^(connection|transfer-encoding|keep-alive)$/.test(name))
            responseHeaders[name] = value
        resolve({ status: response.statusCode!, headers: responseHeaders, body: Buffer.concat(chunks) })
      })
      sent.once('error', reject)
      if (!disconnect) sent.end(body)
      else sent.write(body, () => sent.destroy())
    })
  }
}
