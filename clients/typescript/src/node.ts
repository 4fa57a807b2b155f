// The entry point for Node.js, Bun and Deno. It finds endpoints and credentials by the same rules as mmapctl.

import { existsSync } from "node:fs";
import { homedir } from "node:os";
import { isAbsolute, join } from "node:path";
import * as timers from "node:timers";
import { capturingNode, countUncaptured } from "./capture.js";
import { Connections } from "./connections.js";
import { read, tlsFromFiles, tokenFromFile } from "./credentials.js";
import { files } from "./fallback.js";
import { storedFile } from "./files.js";
import { Client, ConfigError } from "./index.js";
import { Log } from "./log.js";
import { optionsOf, type Target } from "./options.js";
import { nodeUrls } from "./protocol.js";
import { Session } from "./session.js";
import { TokenCommand } from "./token-command.js";
import { Transport } from "./transport.js";
import { checkVariables, mayRead } from "./variables.js";

export * from "./index.js";

files.open = storedFile;

// Saved here, because a test's fake timers replace the module's function.
const { setImmediate: defer } = timers;

interface Context {
  endpoints?: string[];
  /** In PEM; empty without TLS. */
  ca?: string;
  token?: string | null;
  token_command?: string;
  cert?: string | null;
  key?: string | null;
}

/**
 * Creates a client. Missing options come from MMAPD_ENDPOINTS, MMAPD_CONTEXT, MMAPD_TOKEN, MMAPD_TOKEN_FILE,
 * MMAPD_TOKEN_COMMAND, MMAPD_CACERT, MMAPD_CERT and MMAPD_KEY, and then from the context of `mmapctl login`.
 */
export function connect(target: Target = {}): Client {
  const options = optionsOf(target);
  if (options.endpoints != null && !nodeUrls(options.endpoints).length)
    throw new ConfigError("`endpoints` is empty; omit it to use MMAPD_ENDPOINTS or the saved context");
  const { env } = process;
  const testNode = capturingNode();
  const isUncaptured = !(options.endpoints || options.context || testNode);
  const context = options.context || env.MMAPD_CONTEXT;
  const ambient = options.context && env.MMAPD_ENDPOINTS === testNode ? "" : env.MMAPD_ENDPOINTS;
  let given = options.endpoints ?? ambient ?? "";
  if (testNode && !context && !nodeUrls(given).length) given = testNode;
  const cacert = options.cacert || env.MMAPD_CACERT;
  const log = new Log(options.logger);
  let token = options.token || (options.tokenFile ? undefined : env.MMAPD_TOKEN);
  const tokenPath = options.tokenFile || env.MMAPD_TOKEN_FILE;
  const tokenFile = !token && tokenPath ? tokenFromFile(tokenPath, log) : undefined;
  if (tokenFile) token = () => tokenFile.get();
  let cert = options.cert || env.MMAPD_CERT;
  let key = options.key || env.MMAPD_KEY;

  let saved = savedContext(context);
  // A context's credentials go only to its own endpoints.
  const named = nodeUrls(given, { hasTls: Boolean(saved.ca), saved: saved.endpoints });
  if (!named.every((url) => saved.endpoints?.includes(url))) {
    if (context) throw new ConfigError(`\`endpoints\` or MMAPD_ENDPOINTS names a node outside of context "${context}"`);
    saved = {};
  }
  let command = mayRead("MMAPD_TOKEN_COMMAND") ? env.MMAPD_TOKEN_COMMAND : undefined;
  const hasCredential = () => Boolean(token || cert || command?.trim());
  const hasOwn = hasCredential();
  if (!cert && !key) {
    cert = saved.cert ?? undefined;
    key = saved.key ?? undefined;
    command ??= saved.token_command;
    if (!command) token ||= saved.token ?? undefined;
  }
  checkVariables(log, { givenCluster: Boolean(named.length || context), savedCredential: !hasOwn && hasCredential() });
  const tokenCommand = command?.trim() && !token ? new TokenCommand(command, log) : undefined;
  if (tokenCommand) token = () => tokenCommand.get();
  const hints = { hasTls: Boolean(cacert || saved.ca), hasCredential: Boolean(token || cert), saved: saved.endpoints };
  const endpoints = nodeUrls(named.length ? given : (saved.endpoints ?? "127.0.0.1:3001"), hints);
  if (options.fetch && (options.cacert || options.cert))
    throw new ConfigError("with `fetch`, configure TLS in that function");

  const needsTls = !options.fetch && endpoints.some((url) => url.startsWith("https:"));
  const tls = needsTls ? tlsFromFiles({ cacert, cert, key }, saved.ca, log) : undefined;
  const connections = new Connections(tls);
  // The user's functions may depend on the caller, so one caller's get must not run with another's token.
  const combinesGets = !options.fetch && typeof options.token !== "function";
  const platform = {
    defer: combinesGets ? (flush: () => void) => void defer(flush) : undefined,
    fetch: connections.fetch.bind(connections),
    closeIdle: connections.closeIdle.bind(connections),
    signIn: () => tokenCommand?.signIn(),
    reload(rejected: string) {
      tokenCommand?.reject(rejected);
      tokenFile?.reload();
      tls?.reload();
    },
    close() {
      tokenCommand?.close();
      connections.close();
      if (isUncaptured) countUncaptured(transport.url(0), -1);
    },
  };
  const transport = new Transport({ ...options, endpoints, token }, platform);
  if (isUncaptured) countUncaptured(transport.url(0), 1);
  return new Client(new Session(transport));
}

function savedContext(wanted: string | undefined): Context {
  const home = process.env.XDG_CONFIG_HOME ?? "";
  const path = join(isAbsolute(home) ? home : join(homedir(), ".config"), "mmapd/contexts.json");
  const text = existsSync(path) ? read(path) : '{"contexts":{}}';
  let name: string | undefined;
  let contexts: Map<string, Context>;
  try {
    const saved = JSON.parse(text);
    name = wanted || saved.current;
    contexts = new Map(Object.entries(saved.contexts));
  } catch {
    // The parser's message could quote a token.
    throw new ConfigError(`${path} is invalid; fix or delete the file`);
  }
  const context = name ? contexts.get(name) : {};
  if (!context) throw new ConfigError(`there is no context "${name}"; \`mmapctl context list\` shows the saved ones`);
  return context;
}
