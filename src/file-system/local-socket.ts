/* The Unix domain socket in the directory of a shared log. */
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { existsSync } from 'node:fs'
import { chmod, chown, mkdir, mkdtemp, open, rename, rm, stat, symlink } from 'node:fs/promises'
import { connect, createServer, type Socket } from 'node:net'
import { basename, dirname } from 'node:path'

export type { Socket }

/** `sun_path` has 104 bytes on macOS and 108 on Linux. Some versions of Node.js silently cut a longer path. */
const MAX_PATH_BYTES = 100
/** No socket, a stale socket, a listener that is closing, or a full backlog. */
const NOT_LISTENING = new Set(['ENOENT', 'ENOTDIR', 'ENOTSOCK', 'ECONNREFUSED', 'ECONNRESET', 'EAGAIN'])

/** Resolves with undefined if nothing accepts connections. The socket does not keep the process alive. */
export async function connectLocal(path: string): Promise<Socket | undefined> {
  try {
    return await withShortPath(path, async short => {
      // Errors also close the socket, which is what callers react to.
      const socket = connect(short).on('error', () => undefined)
      await once(socket, 'connect')
      return ignoreWriteErrors(socket).unref()
    })
  } catch (error) {
    if (NOT_LISTENING.has((error as NodeJS.ErrnoException).code!)) return undefined
    throw error
  }
}

/**
 * A write to a peer that has exited fails with EPIPE, and Node.js then discards what the peer sent before it exited.
 * Without that error, the socket delivers the remaining data and then closes.
 */
function ignoreWriteErrors(socket: Socket): Socket {
  const { _write: write, _writev: writev } = socket
  socket._write = (chunk, encoding, callback) => write.call(socket, chunk, encoding, () => callback())
  socket._writev = (chunks, callback) => writev!.call(socket, chunks, () => callback())
  return socket
}

/**
 * Listens on `path`, replacing a stale socket, so the caller must hold the log's lock. Connecting requires write
 * permission, and the socket gets the owner and mode of the file `like`. It is bound in a private directory and then
 * renamed, so it is never reachable with other permissions. Resolves with a function that stops listening.
 */
export async function listenLocal(path: string, like: string, accept: (socket: Socket) => void): Promise<() => void> {
  const random = randomBytes(6).toString('hex')
  let staging = `${path}.tmp`
  // The directory of another user's crashed process cannot be removed.
  await rm(staging, { recursive: true, force: true }).catch(() => (staging = `${path}.${random}.tmp`))
  // Node.js unlinks the bound path on close, when a /proc path may lead to another directory. A random name is harmless.
  const bound = `${staging}/${random}`
  const server = createServer(socket => accept(socket.on('error', () => undefined).unref()))
  // A failed accept(), such as EMFILE, affects only that client, which retries.
  server.on('error', () => undefined).unref()
  try {
    await mkdir(staging, { mode: 0o700 })
    // Without `exclusive`, node:cluster would listen in the primary process.
    await withShortPath(bound, short => once(server.listen({ path: short, exclusive: true }), 'listening'))
    const { uid, gid, mode } = await stat(like)
    await chown(bound, uid, gid).catch(() => chown(bound, -1, gid).catch(() => undefined))
    await chmod(bound, mode & ((await stat(bound)).gid === gid ? 0o666 : 0o606))
    await rename(bound, path)
    return () => void server.close()
  } catch (error) {
    server.close()
    throw error
  } finally {
    await rm(staging, { recursive: true, force: true }).catch(() => undefined)
  }
}

async function withShortPath<T>(path: string, use: (short: string) => Promise<T>): Promise<T> {
  if (Buffer.byteLength(path) <= MAX_PATH_BYTES) return use(path)
  if (existsSync('/proc/self/fd')) {
    const directory = await open(dirname(path), 'r')
    return use(`/proc/self/fd/${directory.fd}/${basename(path)}`).finally(() => directory.close())
  }
  // TMPDIR may itself be too long.
  const links = await mkdtemp('/tmp/walrus-')
  try {
    await symlink(dirname(path), `${links}/log`)
    return await use(`${links}/log/${basename(path)}`)
  } finally {
    await rm(links, { recursive: true, force: true })
  }
}
