// Parses and prints URLs like Go's net/url. etcd stores member URLs as Go prints them, and hashes
// them into member IDs. The WHATWG URL parser is unsuitable because it drops default ports and
// rejects some ports that Go accepts.
//
//   scheme://user@host:port/path?query#fragment        scheme:opaque

/** An invalid URL. `part` is quoted and substituted for `%q` in `format`, as in Go. */
export class UrlError extends Error {
  override name = "UrlError";
  readonly format: string;
  readonly part: string;

  constructor(format: string, part = "") {
    super(format.replace("%q", () => JSON.stringify(part)));
    this.format = format;
    this.part = part;
  }
}

interface GoUrl {
  /** The URL as Go prints it. Two spellings that Go considers equal have the same text. */
  readonly text: string;
  /** In lower case; empty if missing. */
  readonly scheme: string;
  /** `host:port`, with brackets for IPv6, as written. */
  readonly host: string;
  /** The path, or the opaque part of a URL such as `unix:name`. */
  readonly path: string;
}

interface HostPort {
  /** The host without port and brackets. */
  readonly hostname: string;
  readonly port: string;
}

/** Splits `host:port` like net.SplitHostPort. Returns undefined where Go returns an error. */
function splitHostPort(host: string): HostPort | undefined {
  const match = /^(?:\[([^[\]]*)\]|([^:[\]]*)):([^:[\]]*)$/.exec(host);
  if (match === null) return undefined;
  return { hostname: match[1] ?? match[2]!, port: match[3]! };
}

/** Parses a URL. @throws UrlError for the first problem found, in the order that Go checks */
export function parseGoUrl(text: string): GoUrl {
  const [, withoutFragment = "", fragment = ""] = /^([^#]*)#?(.*)$/s.exec(text)!;
  // biome-ignore lint/suspicious/noControlCharactersInRegex: the check is for control characters
  if (/[\u0000-\u001f\u007f]/.test(withoutFragment)) {
    throw new UrlError("net/url: invalid control character in URL");
  }
  if (withoutFragment.startsWith(":")) throw new UrlError("missing protocol scheme");
  const rawScheme = /^([A-Za-z][A-Za-z0-9+.-]*):/.exec(withoutFragment)?.[1] ?? "";
  const scheme = rawScheme.toLowerCase();
  const afterScheme =
    rawScheme === "" ? withoutFragment : withoutFragment.slice(rawScheme.length + 1);
  const [, rest = "", query = ""] = /^([^?]*)(.*)$/s.exec(afterScheme)!;
  const hierarchical = parseHierarchicalPart(rest, scheme);
  const end = fragment === "" ? "" : `#${printComponent(fragment, FRAGMENT_ESCAPES)}`;
  const start = scheme === "" ? "" : `${scheme}:`;
  return { ...hierarchical, scheme, text: start + hierarchical.text + query + end };
}

/** Parses the part between scheme and query: `//user@host:port/path`, a path, or an opaque name. */
function parseHierarchicalPart(rest: string, scheme: string): Omit<GoUrl, "scheme"> {
  if (!rest.startsWith("/")) {
    if (scheme === "" && rest.split("/", 1)[0]!.includes(":")) {
      throw new UrlError("first path segment in URL cannot contain colon");
    }
    return { text: rest, host: "", path: rest };
  }
  if (!rest.startsWith("//"))
    return { text: printComponent(rest, PATH_ESCAPES), host: "", path: rest };
  const slash = rest.indexOf("/", 2);
  const authority = slash < 0 ? rest.slice(2) : rest.slice(2, slash);
  const path = slash < 0 ? "" : rest.slice(slash);
  const at = authority.lastIndexOf("@");
  const host = authority.slice(at + 1);
  checkHost(host, scheme);
  const user = at < 0 ? "" : `${printUserinfo(authority.slice(0, at))}@`;
  const text = `//${user}${encode(decode(host), HOST_ESCAPES)}${printComponent(path, PATH_ESCAPES)}`;
  return { text: text === "//" ? "" : text, host, path };
}

function checkHost(host: string, scheme: string): void {
  if (host.lastIndexOf("[") > 0) throw new UrlError("invalid IP-literal");
  if (!host.startsWith("[")) {
    // For http and https, the port starts at the first colon, so a second colon is an error.
    const isHttp = scheme === "http" || scheme === "https";
    const colon = isHttp ? host.indexOf(":") : host.lastIndexOf(":");
    if (colon >= 0) checkPort(host.slice(colon));
    checkName(host);
    return;
  }
  const end = host.lastIndexOf("]");
  if (end < 0) throw new UrlError("missing ']' in host");
  checkPort(host.slice(end + 1));
  // %25 begins the zone of a link-local address. The zone may contain percent escapes.
  const [, name = "", zone = ""] = /^(.*?)((?:%25.*)?)$/s.exec(host.slice(1, end))!;
  checkName(name);
  // Unlike a host name, a zone may also escape a space or any ASCII character that is valid in a
  // host. Remove those escapes before the check.
  checkName(zone.replace(/%(?:20|2[1246-9A-E]|3[0-9A-E]|[46][1-9A-F]|[57][0-9A]|5[BDF]|7E)/gi, ""));
  if (!URL.canParse(`http://[${name}]`) || zone === "%25") {
    throw new UrlError("invalid host: ParseAddr(%q): unable to parse IP", name);
  }
}

/**
 * Rejects invalid characters and percent escapes in a host name. Only %25 and escapes of non-ASCII
 * bytes are allowed.
 */
function checkName(name: string): void {
  for (const percent of name.match(/%.{0,2}/gs) ?? []) {
    if (/^%([89A-Fa-f][0-9A-Fa-f]|25)$/.test(percent)) continue;
    throw new UrlError("invalid URL escape %q", percent);
  }
  const invalid = /[^A-Za-z0-9\-_.~!$&'()*+,;=:[\]<>"%\u0080-\uffff]/.exec(name)?.[0];
  if (invalid !== undefined) throw new UrlError("invalid character %q in host name", invalid);
}

function checkPort(colonPort: string): void {
  if (!/^(:[0-9]*)?$/.test(colonPort)) {
    throw new UrlError("invalid port %q after host", colonPort);
  }
}

// Printing. Go decodes each component and re-encodes it with per-component rules.

/** Each pattern matches the characters that Go escapes in that URL component. */
const HOST_ESCAPES = /[^A-Za-z0-9\-_.~!$&'()*+,;=:[\]<>"]/g;
const USER_ESCAPES = /[^A-Za-z0-9\-_.~$&+,;=]/g;
const PATH_ESCAPES = /[^A-Za-z0-9\-_.~$&+,;=:@/]/g;
const FRAGMENT_ESCAPES = /[^A-Za-z0-9\-_.~$&+,;=:@/!()*?]/g;
/** A path or fragment that contains only these characters is printed as it was written. */
const PRINTED_VERBATIM = /^[A-Za-z0-9\-_.~$&+,;=:@/!()*'[\]%]*$/;

function printComponent(part: string, escapes: RegExp): string {
  // Decode even a part that is printed verbatim, because `decode` throws for an invalid escape.
  const decoded = decode(part);
  const isVerbatim = PRINTED_VERBATIM.test(
    escapes === FRAGMENT_ESCAPES ? part.replaceAll("?", "") : part,
  );
  return isVerbatim ? part : encode(decoded, escapes);
}

function printUserinfo(user: string): string {
  if (!/^[\w\-.:~!$&'()*+,;=%@]*$/.test(user)) throw new UrlError("net/url: invalid userinfo");
  const [, name = "", password] = /^([^:]*)(?::(.*))?$/s.exec(user)!;
  const printedName = encode(decode(name), USER_ESCAPES);
  return password === undefined
    ? printedName
    : `${printedName}:${encode(decode(password), USER_ESCAPES)}`;
}

/** Unescapes a part. Returns one character per byte. */
function decode(part: string): string {
  const invalid = /%(?![0-9A-Fa-f]{2}).{0,2}/s.exec(part)?.[0];
  if (invalid !== undefined) throw new UrlError("invalid URL escape %q", invalid);
  const bytes = Buffer.from(part).toString("latin1");
  return bytes.replace(/%(..)/g, (_, digits: string) =>
    String.fromCharCode(Number.parseInt(digits, 16)),
  );
}

function encode(bytes: string, escapes: RegExp): string {
  return bytes.replace(escapes, (byte) => {
    return `%${byte.charCodeAt(0).toString(16).toUpperCase().padStart(2, "0")}`;
  });
}

// Parses the peer and client URLs that etcd accepts, such as `http://127.0.0.1:2380` and `unix://`
// sockets. The port may be empty or out of range, because etcd accepts both and fails only when it
// connects.

export interface EtcdUrl {
  /** The URL as Go prints it. This text is advertised, hashed into member IDs, and compared. */
  readonly text: string;
  readonly scheme: "http" | "https" | "unix" | "unixs";
  /** `host:port`, with brackets for IPv6. For Unix sockets, the part before the path. */
  readonly host: string;
  /** The host without port and brackets. */
  readonly hostname: string;
  readonly port: string;
  readonly path: string;
}

/**
 * Parses a peer or client URL, ignoring surrounding whitespace.
 * @throws UrlError if Go cannot parse it
 * @throws Error with etcd's message if it is not a valid address
 */
export function parseEtcdUrl(input: string): EtcdUrl {
  const written = input.trim();
  const { text, scheme, host, path } = parseGoUrl(written);
  const parts = splitHostPort(host);
  if (scheme === "http" || scheme === "https") {
    if (parts === undefined) {
      throw new Error(`URL address does not have the form "host:port": ${written}`);
    }
    if (path !== "") throw new Error(`URL must not contain a path: ${written}`);
  } else if (scheme !== "unix" && scheme !== "unixs") {
    throw new Error(`URL scheme must be http, https, unix, or unixs: ${written}`);
  }
  return { text, scheme, host, path, ...(parts ?? { hostname: host, port: "" }) };
}
