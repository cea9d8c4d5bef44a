import { readProjectFile } from '../project-files.js'

const ROLES = [
  'Every client',
  'A client that runs consumers',
  'The writer and its standbys',
  'A host of serveJetStreamWal()',
] as const

/** The permissions for the log 'orders', as the JetStream reference prints them for a server's configuration. */
export const PRINTED_PERMISSIONS = /^permissions: \{.*?^\}/ms.exec(readProjectFile('docs/reference/jetstream.md'))![0]

/** The subjects of this role, and those of every role above it. */
export function permissionsOf(role: (typeof ROLES)[number]): { publish: string[]; subscribe: string[] } {
  const roles: string[] = ROLES.slice(0, ROLES.indexOf(role) + 1)
  const subjectsIn = (list: string): string[] =>
    Array.from(list.matchAll(/# (.*)\n([^#]*)/g))
      .filter(([, name]) => roles.includes(name!))
      .flatMap(([, , lines]) => Array.from(lines!.matchAll(/"(.*?)"/g), ([, subject]) => subject!))

  const [publish, subscribe] = PRINTED_PERMISSIONS.split('subscribe: [')
  return { publish: subjectsIn(publish!), subscribe: subjectsIn(subscribe!) }
}
