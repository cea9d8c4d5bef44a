import type { Command } from 'commander'
import { oneOf } from '../support/parse.js'
import { print } from '../support/print.js'
import type { Context } from '../support/run.js'

export async function run([shell]: [string], _options: object, context: Context & { program: Command }): Promise<void> {
  const chosen = oneOf('<shell>', shell, ['bash', 'zsh', 'fish'])!
  const { commands } = context.program
  await print(chosen === 'fish' ? fishScript(commands) : bashScript(commands, chosen), context)
}

function completionWords(command: Command): string {
  const options = command.options.flatMap(({ short, long }) => [short, long]).filter(name => name !== undefined)
  return [...options, ...command.commands.map(each => each.name())].join(' ')
}

/** zsh reuses the bash function through bashcompinit. */
function bashScript(commands: readonly Command[], shell: 'bash' | 'zsh'): string {
  const cases = commands.map(command => `    ${command.name()}) words="${completionWords(command)}" ;;`)
  const first = shell === 'zsh' ? 'autoload -U +X bashcompinit && bashcompinit\n' : ''
  return `${first}_walrus_wal() {
  local words current="\${COMP_WORDS[COMP_CWORD]}"
  case "\${COMP_WORDS[1]}" in
${cases.join('\n')}
    *) words="" ;;
  esac
  if [ "$COMP_CWORD" -eq 1 ]; then
    words="${commands.map(command => command.name()).join(' ')} --help --version"
    COMPREPLY=($(compgen -W "$words" -- "$current"))
  else
    COMPREPLY=($(compgen -W "$words" -- "$current") $(compgen -d -- "$current"))
  fi
}
complete -F _walrus_wal walrus-wal
`
}

function fishScript(commands: readonly Command[]): string {
  const lines = commands.flatMap(command => {
    const name = command.name()
    const under = `-n '__fish_seen_subcommand_from ${name}'`
    return [
      `complete -c walrus-wal -n __fish_use_subcommand -a ${name} -d '${command.description().replaceAll("'", "\\'")}'`,
      ...command.commands.map(each => `complete -c walrus-wal ${under} -a ${each.name()}`),
      ...command.options.map(({ short, long, description }) => {
        const names = [short && `-s ${short.slice(1)}`, long && `-l ${long.slice(2)}`].filter(Boolean).join(' ')
        return `complete -c walrus-wal ${under} ${names} -d '${description.replaceAll("'", "\\'")}'`
      }),
    ]
  })
  return `${lines.join('\n')}\n`
}
