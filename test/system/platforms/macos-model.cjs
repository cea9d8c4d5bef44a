/*
 * A preload that applies on Linux the rules of macOS that this package depends on. It is a model, not macOS: it has
 * neither APFS, F_FULLFSYNC nor FSEvents. Start it with node.sh.
 */
const { spawnSync } = require('node:child_process')
const fs = require('node:fs')
const { syncBuiltinESMExports } = require('node:module')

const O_EXLOCK = 0x20
const BSD_O_NONBLOCK = 0x4

const systemError = (code, errno, path) => Object.assign(new Error(`${code}: '${path}'`), { code, errno, path })

// Build tools and native addons choose their binaries by platform, so only they still see Linux.
const realPlatform = process.platform
Object.defineProperty(process, 'platform', { get: () => (isCalledByDependency() ? realPlatform : 'darwin') })

function isCalledByDependency() {
  const { stackTraceLimit } = Error
  Error.stackTraceLimit = 3
  const caller = String(new Error().stack).split('\n')[3] ?? ''
  Error.stackTraceLimit = stackTraceLimit
  return /node_modules\/(?!walrus-wal\/)|[( ]node:/.test(caller)
}

// open(2) takes the lock of flock(2) if it gets O_EXLOCK.
const locks = flags => typeof flags === 'number' && (flags & O_EXLOCK) !== 0
const flock = fd =>
  spawnSync('/usr/bin/flock', ['-xn', '3'], { stdio: ['ignore', 'ignore', 'ignore', fd], timeout: 60_000 }).status === 0

const { open, openSync } = fs
fs.openSync = (path, flags, mode) => {
  if (!locks(flags)) return openSync(path, flags, mode)

  const fd = openSync(path, flags & ~(O_EXLOCK | BSD_O_NONBLOCK), mode)
  if (flock(fd)) return fd
  fs.closeSync(fd)
  throw systemError('EAGAIN', -35, path)
}

const openHandle = fs.promises.open
fs.promises.open = async (path, flags, mode) => {
  if (!locks(flags)) return openHandle(path, flags, mode)

  const handle = await openHandle(path, flags & ~(O_EXLOCK | BSD_O_NONBLOCK), mode)
  if (flock(handle.fd)) return handle
  await handle.close()
  throw systemError('EAGAIN', -35, path)
}

// There is no O_DIRECT. The constant is read-only, so the call fails instead.
fs.open = (path, flags, ...rest) => {
  const isDirect = typeof flags === 'number' && (flags & fs.constants.O_DIRECT) !== 0
  if (isDirect) process.nextTick(rest.at(-1), systemError('EINVAL', -22, path))
  else open(path, flags, ...rest)
}

// There is no /proc.
function hideProc(module, names) {
  for (const name of names) {
    const original = module[name]
    module[name] = (path, ...rest) => {
      const isInProc = typeof path === 'string' && path.startsWith('/proc/')
      return original(isInProc ? `/absent${path}` : path, ...rest)
    }
  }
}
hideProc(fs, ['readFileSync', 'readlinkSync', 'existsSync', 'readdirSync'])
hideProc(fs.promises, ['readFile', 'stat', 'readdir'])

// Node.js implements lchmod() by opening the file, which both systems refuse for a socket.
fs.promises.lchmod = async (path, mode) => {
  const file = await fs.promises.open(path, fs.constants.O_WRONLY | fs.constants.O_NOFOLLOW)
  await file.chmod(mode).finally(() => file.close())
}

syncBuiltinESMExports()
