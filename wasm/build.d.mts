export function compileCodec(): Promise<Buffer>
