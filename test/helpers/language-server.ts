import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { pathToFileURL } from 'node:url'
import { tsc } from './project.js'

/** A minimal client for the TypeScript language server. */
export class LanguageServer {
  readonly #server: ChildProcess
  #received = Buffer.alloc(0)
  #ids = 0
  readonly #waiting = new Map<number, (answer: { result?: unknown; error?: unknown }) => void>()

  constructor(cwd: string) {
    this.#server = spawn(process.execPath, tsc('--lsp', '--stdio'), { cwd, stdio: ['pipe', 'pipe', 'ignore'] })
    this.#server.stdout!.on('data', (data: Buffer) => {
      this.#received = Buffer.concat([this.#received, data])
      while (this.#readMessage());
    })
  }

  async start(): Promise<void> {
    await this.#request('initialize', { processId: null, rootUri: null, capabilities: {} })
    this.#notify('initialized', {})
  }

  /** Returns what an editor shows when the pointer is over the first occurrence of `text`. */
  async hoverOver(path: string, text: string): Promise<string> {
    const uri = pathToFileURL(path).href
    const content = readFileSync(path, 'utf8')
    this.#notify('textDocument/didOpen', {
      textDocument: { uri, languageId: 'typescript', version: 1, text: content },
    })
    const before = content.slice(0, content.indexOf(text)).split('\n')
    const position = { line: before.length - 1, character: before.at(-1)!.length }
    const found = (await this.#request('textDocument/hover', { textDocument: { uri }, position })) as {
      contents: { value: string }
    }
    this.#notify('textDocument/didClose', { textDocument: { uri } })
    return found.contents.value
  }

  async stop(): Promise<void> {
    const exited = once(this.#server, 'exit')
    await this.#request('shutdown')
    this.#notify('exit')
    await exited
  }

  async #request(method: string, params?: object): Promise<unknown> {
    const id = ++this.#ids
    const answered = new Promise<{ result?: unknown; error?: unknown }>(resolve => this.#waiting.set(id, resolve))
    this.#send({ id, method, params })
    const { result, error } = await answered
    if (error !== undefined) throw new Error(`${method}: ${JSON.stringify(error)}`)
    return result
  }

  #notify(method: string, params?: object): void {
    this.#send({ method, params })
  }

  #send(message: object): void {
    const text = JSON.stringify({ jsonrpc: '2.0', ...message })
    this.#server.stdin!.write(`Content-Length: ${Buffer.byteLength(text)}\r\n\r\n${text}`)
  }

  /** Handles the first buffered message. Returns false if it is incomplete. */
  #readMessage(): boolean {
    const headEnd = this.#received.indexOf('\r\n\r\n')
    if (headEnd === -1) return false
    const length = Number(/Content-Length: (\d+)/i.exec(this.#received.toString('latin1', 0, headEnd))![1])
    const end = headEnd + 4 + length
    if (this.#received.length < end) return false
    const message = JSON.parse(this.#received.toString('utf8', headEnd + 4, end))
    this.#received = this.#received.subarray(end)
    if (message.method === undefined) this.#waiting.get(message.id)?.(message)
    // The server's own requests need no real response here.
    else if (message.id !== undefined) this.#send({ id: message.id, result: null })
    return true
  }
}
