// Usage: node scripts/tool.mjs COMMAND [ARGUMENT...]
// Runs a command of scripts/tools in the current directory, and installs the tools first if necessary.
import { spawnSync } from 'node:child_process'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { installOnce } from './install-once.mjs'

const folder = fileURLToPath(new URL('tools', import.meta.url))
const [command, ...args] = process.argv.slice(2)
installOnce(folder)

// On Windows, npm's commands are batch files, which need a shell.
const shell = process.platform === 'win32'
const path = join(folder, 'node_modules/.bin', command)
const { status, error } = spawnSync(shell ? `"${path}"` : path, args, { stdio: 'inherit', shell })
if (error) throw error
process.exitCode = status ?? 1
