// The `prepare` script, which builds the package for `npm pack` and for an install from a git URL. npm also runs it in
// two cases that need no build:
//
// - After `npm ci` in a clone. Each script that needs dist/ builds it.
// - For `npm pack --ignore-scripts`, before npm 11. A build would delete dist/ under the tests that run meanwhile.
import { realpathSync } from 'node:fs'

const { INIT_CWD, npm_command, npm_config_ignore_scripts } = process.env
// An install from git inherits these variables from the command in the user's project.
const isRunInClone = INIT_CWD !== undefined && realpathSync(INIT_CWD) === realpathSync('.')
const needsNoBuild = isRunInClone && (npm_command === 'ci' || npm_config_ignore_scripts === 'true')

if (!needsNoBuild) await import('./build.mjs')
