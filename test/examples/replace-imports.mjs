// Lets a module that is preloaded with --import stand in for the packages that a program imports. The program's text stays
// as it is, so editing an example does not break its faults. Needs Node.js 22.15 or later.
import { realpathSync } from 'node:fs'
import { registerHooks } from 'node:module'
import { pathToFileURL } from 'node:url'

/** Resolves these imports of the main program to `url`. Other modules get the real packages. */
export function replaceImports(specifiers, url) {
  const main = pathToFileURL(realpathSync(process.argv[1])).href
  registerHooks({
    resolve: (specifier, context, next) =>
      next(context.parentURL === main && specifiers.includes(specifier) ? url : specifier),
  })
}
