// Reads the options of the stable calls from src/, with the TypeScript compiler.
import {
  API,
  type Checker,
  type Project,
  SignatureKind,
  SymbolFlags,
  type Type,
  type Symbol as TypeScriptSymbol,
} from 'typescript/unstable/sync'
import { fromRoot } from '../../helpers/project.js'

export interface Option {
  /** A member of a group has a name like `retention.maxBytes`. */
  name: string
  types: string[]
  isRequired: boolean
  /** The first paragraph of the TSDoc comment. */
  summary: string
  defaultValue: string | undefined
  /** The page that `@see` names, as `docs/guides/retention.md#holds`. */
  see: string | undefined
}

const STABLE_EXTENSIONS = ['admin', 'http', 'postgres', 'shared', 'ship']
const ENTRY_POINTS = [
  'src/index.ts',
  'src/rxjs.ts',
  ...STABLE_EXTENSIONS.map(name => `src/extensions/${name}/index.ts`),
]

/** The variable by which the docs name the methods of each type. */
const RECEIVERS: Record<string, string> = {
  Wal: 'wal',
  WalTransaction: 'transaction',
  WalConsumer: 'consumer',
  WalShipper: 'shipper',
  ReadModel: 'model',
  SnapshotStore: 'snapshots',
  Aggregates: 'aggregate',
  CommandContext: 'commandContext',
}

const oneLine = (text: string): string => text.replace(/\s+/g, ' ').trim()
const alternativesOf = (type: Type): readonly Type[] => (type.isUnionType() ? type.getTypes() : [type])

/** Returns the options of each call that has a parameter `options`, by names such as `openWal` and `wal.append`. */
export function readOptions(): Map<string, Option[]> {
  const api = new API({ cwd: fromRoot('.') })
  try {
    const [project] = api.updateSnapshot({ openProjects: [fromRoot('tsconfig.build.json')] }).getProjects()
    const calls = callsOf(project!).map(([name, call]) => [name, optionsOfCall(project!.checker, call)] as const)
    return new Map(calls.filter(([, options]) => options.length > 0))
  } finally {
    api.close()
  }
}

function callsOf({ checker, program }: Project): [string, TypeScriptSymbol][] {
  const modules = ENTRY_POINTS.map(path => checker.getSymbolAtLocation(program.getSourceFile(fromRoot(path))!)!)
  return modules
    .flatMap(module => checker.getExportsOfModule(module))
    .flatMap((exported): [string, TypeScriptSymbol][] => {
      const symbol = exported.flags & SymbolFlags.Alias ? checker.getAliasedSymbol(exported) : exported
      const receiver = RECEIVERS[exported.name]
      if (receiver === undefined) return symbol.flags & SymbolFlags.Function ? [[exported.name, symbol]] : []
      const members = checker.getPropertiesOfType(checker.getDeclaredTypeOfSymbol(symbol))
      return members.map(member => [`${receiver}.${member.name}`, member])
    })
}

function optionsOfCall(checker: Checker, call: TypeScriptSymbol): Option[] {
  const overloads = checker.getSignaturesOfType(checker.getTypeOfSymbol(call)!, SignatureKind.Call)
  const parameters = overloads.flatMap(overload => overload.getParameters()).filter(({ name }) => name === 'options')
  // Some calls take an index instead of their options, and the methods of a number are no options.
  const variants = parameters
    .flatMap(parameter => typesOf(checker, parameter))
    .filter(type => checker.typeToString(type) !== 'number')
  const ofVariants = variants.map(variant => optionsOfType(checker, variant))
  const all = ofVariants.flat()

  // Overloads and the members of a union repeat an option, and only one of them needs the comment.
  return [...new Set(all.map(({ name }) => name))].map(name => {
    const repeats = all.filter(option => option.name === name)
    return {
      ...(repeats.find(({ summary }) => summary !== '') ?? repeats[0]!),
      types: [...new Set(repeats.flatMap(({ types }) => types))],
      isRequired: repeats.filter(({ isRequired }) => isRequired).length === variants.length,
    }
  })
}

/** Returns the types that a parameter or a property can have, apart from `undefined` and `null`. */
function typesOf(checker: Checker, symbol: TypeScriptSymbol): Type[] {
  const absent = ['undefined', 'null', 'never']
  const types = alternativesOf(checker.getTypeOfSymbol(symbol)!)
  return types.filter(type => !(type.isIntrinsicType() && absent.includes(type.intrinsicName)))
}

function optionsOfType(checker: Checker, type: Type, prefix = ''): Option[] {
  return checker.getPropertiesOfType(type).flatMap(property => {
    const name = prefix + property.name
    const types = typesOf(checker, property)
    if (types.length === 0) return []
    if (types.length === 1 && isGroup(checker, types[0]!)) return optionsOfType(checker, types[0]!, `${name}.`)

    const tags = new Map(property.getJsDocTags(checker).map(tag => [tag.name, oneLine(tag.text ?? '')]))
    return {
      name,
      types: types.map(alternative => describeType(checker, alternative)),
      isRequired: prefix === '' && !(property.flags & SymbolFlags.Optional),
      summary: oneLine(property.getDocumentationComment(checker).split(/\n\s*\n/)[0]!),
      defaultValue: tags.get('defaultValue'),
      see: tags.get('see')?.replaceAll('`', ''),
    }
  })
}

/** A group is an object of options that each have a comment, and so get a row of their own. */
function isGroup(checker: Checker, type: Type): boolean {
  if (!/^__type$|(Options|Retention)$/.test(type.getSymbol()?.name ?? '')) return false
  const members = checker.getPropertiesOfType(type)
  return members.length > 0 && members.every(member => member.getDocumentationComment(checker) !== '')
}

/** Names a type briefly, because an editor shows the exact one. */
function describeType(checker: Checker, type: Type): string {
  if (checker.getSignaturesOfType(type, SignatureKind.Call).length > 0) return 'function'
  if (type.isBooleanLiteralType()) return 'boolean'
  if (type.isStringLiteralType()) return `\`'${type.value}'\``
  if (checker.isArrayType(type) || checker.isTupleType(type)) return 'array'
  const text = checker.typeToString(checker.getBaseConstraintOfType(type) ?? type)
  if (/^(unknown$|(Readonly<)?Record<)/.test(text)) return 'object'
  if (!text.startsWith('{')) return text.replace(/^Readonly|<.*/g, '')
  const members = checker.getPropertiesOfType(type).map(({ name }) => name)
  return `\`{ ${members.join(', ')} }\``
}
