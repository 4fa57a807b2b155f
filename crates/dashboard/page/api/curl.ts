// A request as a command for a POSIX shell.

import { toText } from "../bytes";
import type { Call } from "./http";
import { token } from "./session";

/** Linux takes arguments of up to 128 KiB. */
const ARGUMENT_MAX = 100_000;

const quote = (word: string): string => (/^[\w:/.%-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

export function curl({ method, path, headers = {}, body }: Call): string {
  const words = ["curl", path.startsWith("/v1/watch") ? "-sSN" : "-sS"];
  if (method) words.push("-X", method);
  // Commands end up in chats and in the history of a shell, so they only name the token.
  if (token.peek()) words.push("-H", '"Authorization: Bearer $MMAPD_TOKEN"');
  const all = body === undefined ? headers : { "Content-Type": "", ...headers };
  for (const [name, value] of Object.entries(all)) words.push("-H", quote(`${name}: ${value}`.trim()));
  const command = [...words, quote(location.origin + path)].join(" ");
  if (body === undefined) return command;
  const text = body.length > ARGUMENT_MAX ? null : toText(body);
  // A terminal acts on control characters that are pasted into it, also between quotes.
  if (text !== null && !/(?!\n)[\p{Cc}\p{Cf}]/u.test(text)) return `${command} --data-raw ${quote(text)}`;
  return `base64 -d <<'END_OF_BODY' | ${command} --data-binary @-\n${btoa(body).replace(/.{1,76}/g, "$&\n")}END_OF_BODY`;
}
