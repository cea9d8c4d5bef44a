import { execFileSync, spawn, spawnSync } from 'node:child_process'
import { chmodSync, copyFileSync, existsSync, mkdirSync, rmSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:net'
import { userInfo } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'

/**
 * File systems under test. `make` returns the mount point, the backing image (copied to simulate power loss) and, for
 * stacked file systems, the underlying directory.
 *
 * @typedef {{ path: string, image?: string, otherView?: string, undo: (() => void)[] }} Mount
 */

const run = (command, ...args) =>
  execFileSync(command, args, { stdio: ['ignore', 'pipe', 'pipe'], encoding: 'utf8', timeout: 120_000 })

/** Creates and formats a disk image. */
function device(root, mebibytes, ...make) {
  const image = join(root, 'image')
  run('truncate', '-s', `${mebibytes}M`, image)
  run(make[0], ...make.slice(1), image)
  return image
}

function mounted(root, image, { name = 'disk', args = [] } = {}) {
  const path = join(root, name)
  mkdirSync(path, { recursive: true })
  run('mount', '-o', ['loop', ...args].join(','), image, path)
  return { path, image, undo: [() => run('umount', path)] }
}

/** A kernel file system on a loop device. */
const block =
  (mebibytes, make, ...options) =>
  root =>
    mounted(root, device(root, mebibytes, ...make), { args: options })

/** Copies the image without flushing the page cache. The writer must be stopped. */
export function copyDevice({ image }, root) {
  mkdirSync(root, { recursive: true })
  const copy = join(root, 'image')
  copyFileSync(image, copy)
  return copy
}

/** A FUSE file system on a loop device. */
const userSpace =
  (mebibytes, make, ...command) =>
  root => {
    const image = device(root, mebibytes, ...make)
    return fuseOn(root, image, command)
  }

function fuseOn(root, image, command) {
  const path = join(root, 'disk')
  mkdirSync(path, { recursive: true })
  const device = run('losetup', '--find', '--show', image).trim() // exfat-fuse requires a block device.
  run(command[0], device, path, ...command.slice(1))
  return { path, image, undo: [() => run('umount', path), () => run('losetup', '--detach', device)] }
}

/** A file system stacked on ext4. The callback mounts it and returns any additional cleanup functions. */
const stacked = mountLayer => {
  const put = async (root, below) => {
    const base = join(below.path, 'base')
    mkdirSync(base, { recursive: true })
    const path = join(root, 'view')
    mkdirSync(path, { recursive: true })
    const undo = (await mountLayer({ base, path, root, disk: below.path })) ?? []
    return {
      path,
      otherView: mountLayer === mountEncrypted ? undefined : base,
      image: below.image,
      undo: [() => run('umount', path), ...undo, ...below.undo],
    }
  }
  const make = root => put(root, mounted(root, device(root, 96, 'mkfs.ext4', '-q', '-F')))
  make.again = (root, image) => put(root, mounted(root, image))
  return make
}

function overlaid({ base, path, disk }, type) {
  const [lower, work] = [join(disk, 'lower'), join(disk, 'work')]
  for (const each of [lower, work]) mkdirSync(each, { recursive: true })
  const options = `lowerdir=${lower},upperdir=${base},workdir=${work}`
  if (type === 'overlay') run('mount', '-t', 'overlay', '-o', options, 'overlay', path)
  else run('fuse-overlayfs', '-o', options, path)
}

async function freePort() {
  const server = createServer().listen(0, '127.0.0.1')
  await new Promise(resolve => server.once('listening', resolve))
  const { port } = server.address()
  await new Promise(resolve => server.close(resolve))
  return port
}

/** Starts an sshd on loopback with temporary keys. */
async function startSshd(root) {
  const keys = join(root, 'keys')
  if (!existsSync(keys)) {
    mkdirSync(keys)
    for (const name of ['host', 'user']) run('ssh-keygen', '-q', '-t', 'ed25519', '-N', '', '-f', join(keys, name))
    copyFileSync(join(keys, 'user.pub'), join(keys, 'authorized'))
    chmodSync(join(keys, 'authorized'), 0o600)
  }
  mkdirSync('/run/sshd', { recursive: true })
  const port = await freePort()
  const config = join(keys, 'sshd_config')
  const lines = [
    ...[`Port ${port}`, 'ListenAddress 127.0.0.1', `HostKey ${join(keys, 'host')}`, 'StrictModes no', 'UsePAM no'],
    ...[`AuthorizedKeysFile ${join(keys, 'authorized')}`, 'PermitRootLogin yes', 'PidFile none'],
    'Subsystem sftp internal-sftp',
  ]
  writeFileSync(config, `${lines.join('\n')}\n`)
  const server = spawn('/usr/sbin/sshd', ['-D', '-f', config], { stdio: 'ignore' })
  await sleep(500)
  return { port, identity: join(keys, 'user'), stop: () => server.kill() }
}

const throughSsh = (...more) =>
  stacked(async ({ base, path, root }) => {
    const { port, identity, stop } = await startSshd(root)
    const options = ['StrictHostKeyChecking=no', 'UserKnownHostsFile=/dev/null', `IdentityFile=${identity}`, ...more]
    run('sshfs', `${userInfo().username}@127.0.0.1:${base}`, path, '-p', `${port}`, ...options.flatMap(o => ['-o', o]))
    return [stop]
  })

/** The underlying directory is encrypted, so it offers no second view of the log. */
function mountEncrypted({ base, path, root }) {
  const secret = join(root, 'secret')
  writeFileSync(secret, 'walrus\n')
  if (!existsSync(join(base, 'gocryptfs.conf')))
    run('gocryptfs', '-q', '-init', '-scryptn', '10', '-passfile', secret, base)
  run('gocryptfs', '-q', '-passfile', secret, base, path)
}
const encrypted = stacked(mountEncrypted)

const ext = (type, options = [], ...mountOptions) =>
  block(96, ['mkfs.ext4', '-q', '-F', '-t', type, ...options], ...mountOptions)
const btrfs = (...options) => block(160, ['mkfs.btrfs', '-q', '-f'], ...options)

/** Name, factory, and the Debian package whose version is reported. */
export const FILE_SYSTEMS = [
  ['ext4', ext('ext4')],
  ['ext4, data=journal', ext('ext4', [], 'data=journal')],
  ['ext4 without journal', ext('ext4', ['-O', '^has_journal'])],
  ['ext3', ext('ext3')],
  ['ext2', ext('ext2')],
  ['xfs', block(320, ['mkfs.xfs', '-q', '-f'])],
  ['btrfs', btrfs()],
  ['btrfs, nodatacow', btrfs('nodatacow')],
  ['btrfs, compress=zstd', btrfs('compress=zstd')],
  [
    'tmpfs',
    root => {
      const path = join(root, 'disk')
      mkdirSync(path)
      run('mount', '-t', 'tmpfs', '-o', 'size=64m', 'tmpfs', path)
      return { path, undo: [() => run('umount', path)] }
    },
  ],
  ['overlay on ext4', stacked(parts => overlaid(parts, 'overlay'))],
  ['fuse-overlayfs on ext4', stacked(parts => overlaid(parts, 'fuse')), 'fuse-overlayfs'],
  ['bindfs on ext4', stacked(({ base, path }) => void run('bindfs', base, path)), 'bindfs'],
  [
    'mergerfs on ext4',
    stacked(({ base, path }) => void run('mergerfs', '-o', 'minfreespace=0', base, path)),
    'mergerfs',
  ],
  ['gocryptfs on ext4', encrypted, 'gocryptfs'],
  ['sshfs to ext4', throughSsh(), 'sshfs'],
  ['sshfs -o direct_io to ext4', throughSsh('direct_io'), 'sshfs'],
  ['fuse2fs', userSpace(96, ['mkfs.ext4', '-q', '-F'], 'fuse2fs', '-o', 'fakeroot'), 'fuse2fs'],
  ['ntfs-3g', userSpace(96, ['mkfs.ntfs', '-q', '-F', '-f'], 'ntfs-3g'), 'ntfs-3g'],
  ['exfat-fuse', userSpace(96, ['mkfs.exfat'], 'mount.exfat-fuse'), 'exfat-fuse'],
].map(([name, make, debian]) => ({ name, make, debian }))

/** A file system without a journal needs fsck first. Exit codes 1 and 2 mean that errors were corrected. */
function runFsck(image) {
  const { status } = spawnSync('e2fsck', ['-fy', image], { stdio: 'ignore', timeout: 120_000 })
  if (status === null || status > 2) throw new Error(`e2fsck exited with ${status}`)
}

const FUSE_COMMANDS = {
  fuse2fs: ['fuse2fs', '-o', 'fakeroot'],
  'ntfs-3g': ['ntfs-3g'],
  'exfat-fuse': ['mount.exfat-fuse'],
}

/** Mounts a copied image the same way as the original. */
export function mountCopy({ name, make }, root, image) {
  if (make.again !== undefined) return make.again(root, image)
  if (FUSE_COMMANDS[name] !== undefined) return fuseOn(root, image, FUSE_COMMANDS[name])
  if (name === 'ext2' || name.includes('without journal')) runFsck(image)
  return mounted(root, image, { args: name.includes('data=journal') ? ['data=journal'] : [] })
}

export function undoAll(mount) {
  for (const undo of mount.undo) undoWithRetry(undo)
}

/** A FUSE daemon briefly keeps files open on the underlying file system after it is unmounted. */
function undoWithRetry(undo) {
  for (let attempt = 1; ; attempt++) {
    try {
      return undo()
    } catch (error) {
      if (attempt === 50) return console.error(`cleanup failed: ${error.message}`)
      spawnSync('sleep', ['0.1'], { timeout: 60_000 })
    }
  }
}

export function clear(root) {
  rmSync(root, { recursive: true, force: true })
}
