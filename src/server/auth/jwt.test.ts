import assert from "node:assert/strict";
import { createHmac, generateKeyPairSync, type KeyObject, sign } from "node:crypto";
import { test } from "node:test";
import { RpcError } from "../../wire/status.ts";
import { JwtTokens } from "./jwt.ts";

const ANN = { username: "ann", authRevision: 7 };
const SECOND_MS = 1000;

const pem = (key: KeyObject): Uint8Array =>
  Buffer.from(key.export({ type: key.type === "private" ? "pkcs8" : "spki", format: "pem" }));

const rsa = generateKeyPairSync("rsa", { modulusLength: 2048 });
const ed25519 = generateKeyPairSync("ed25519");
const ec = (namedCurve: string) => generateKeyPairSync("ec", { namedCurve });
const secret = Buffer.from("a secret of some length");

function tokensOf(method: string, ttlMs = 60 * SECOND_MS): JwtTokens {
  const curves = { ES256: "P-256", ES384: "P-384", ES512: "P-521" };
  const curve = curves[method as keyof typeof curves];
  if (method.startsWith("HS")) return new JwtTokens({ method, privateKey: secret, ttlMs });
  const { privateKey } = curve !== undefined ? ec(curve) : method === "EdDSA" ? ed25519 : rsa;
  return new JwtTokens({ method, privateKey: pem(privateKey), ttlMs });
}

const methods = ["HS", "RS", "PS", "ES"].flatMap((family) =>
  ["256", "384", "512"].map((bits) => family + bits),
);

for (const method of [...methods, "EdDSA"]) {
  test(`${method}: a token carries user and auth revision until it expires`, () => {
    const tokens = tokensOf(method);
    const token = tokens.issue(ANN, 0) as string;
    assert.deepEqual(tokens.find(token, 59 * SECOND_MS), ANN);
    assert.equal(tokens.find(token, 60 * SECOND_MS), undefined);
    const [head, , signature] = token.split(".");
    const other = Buffer.from('{"username":"root","revision":7}').toString("base64url");
    assert.equal(tokens.find(`${head}.${other}.${signature}`, 0), undefined);
    assert.equal(tokensOf(method === "HS256" ? "HS384" : "HS256").find(token, 0), undefined);
  });
}

const encodePart = (content: object): string =>
  Buffer.from(JSON.stringify(content)).toString("base64url");
const claims = encodePart({ username: "root", revision: 7 });

test("a token with another algorithm in its header is rejected", () => {
  const publicKey = pem(rsa.publicKey);
  const tokens = new JwtTokens({ method: "RS256", publicKey, ttlMs: 1 });
  for (const alg of ["none", "None", "", "HS256", undefined]) {
    const signed = `${encodePart({ alg, typ: "JWT" })}.${claims}`;
    const byPublicKey = createHmac("sha256", publicKey).update(signed).digest("base64url");
    for (const signature of ["", "AA", byPublicKey]) {
      assert.equal(tokens.find(`${signed}.${signature}`, 0), undefined);
    }
  }
  // The same claims with a valid signature.
  const signed = `${encodePart({ alg: "RS256" })}.${claims}`;
  const signature = sign("sha256", Buffer.from(signed), rsa.privateKey).toString("base64url");
  assert.equal(tokens.find(`${signed}.${signature}`, 0)!.username, "root");
  assert.ok(tokens.issue(ANN, 0) instanceof RpcError);
});

test("malformed tokens are rejected", () => {
  const tokens = tokensOf("HS256");
  const make = (content: object | string): string => {
    const body =
      typeof content === "string"
        ? Buffer.from(content).toString("base64url")
        : encodePart(content);
    const signed = `${encodePart({ alg: "HS256" })}.${body}`;
    return `${signed}.${createHmac("sha256", secret).update(signed).digest("base64url")}`;
  };
  const valid = { username: "ann", revision: 7 };
  assert.deepEqual(tokens.find(make(valid), 1e15), ANN);
  assert.equal(tokens.find(make({ ...valid, nbf: 10 }), 9 * SECOND_MS), undefined);
  assert.ok(tokens.find(make({ ...valid, nbf: 10 }), 10 * SECOND_MS));
  const bad = [
    "",
    ".",
    "..",
    "a.b.c",
    "{}",
    make(valid).slice(0, -1),
    `${make(valid)}=`,
    "x".repeat(1e6),
    make("null"),
    make("[]"),
    make("{"),
    make({}),
    make({ username: "ann" }),
    make({ ...valid, revision: "7" }),
    make({ ...valid, revision: -1 }),
    make({ ...valid, exp: "later" }),
    make({ ...valid, username: 1 }),
  ];
  for (const token of bad) assert.equal(tokens.find(token, 0), undefined, token.slice(0, 50));
});

test("keys that do not match the algorithm or each other are rejected", () => {
  const ttlMs = 1;
  const [publicKey, privateKey] = [pem(rsa.publicKey), pem(rsa.privateKey)];
  const other = pem(generateKeyPairSync("rsa", { modulusLength: 2048 }).publicKey);
  const make = (options: object) => () => new JwtTokens({ method: "RS256", ttlMs, ...options });
  make({ publicKey, privateKey })();
  assert.throws(make({}), /missing key data/);
  assert.throws(make({ method: "HS256", publicKey }), /missing key data/);
  assert.throws(make({ publicKey: other, privateKey }), /public and private keys don't match/);
  assert.throws(make({ method: "ES256", privateKey }), /not valid for ES256/);
  assert.throws(make({ method: "ES256", privateKey: pem(ec("P-384").privateKey) }), /for ES256/);
  assert.throws(make({ method: "EdDSA", privateKey }), /for EdDSA/);
});

test("a correctly signed token is rejected if its header, times or size are wrong", () => {
  const tokens = tokensOf("HS256");
  const find = (alg: string, more: object) => {
    const signed = `${encodePart({ alg })}.${encodePart({ username: "ann", revision: 7, ...more })}`;
    const signature = createHmac("sha256", secret).update(signed).digest("base64url");
    return tokens.find(`${signed}.${signature}`, 0);
  };
  assert.deepEqual(find("HS256", {}), ANN);
  assert.equal(find("none", {}), undefined);
  assert.equal(find("HS256", { exp: "9999999999" }), undefined);
  assert.equal(find("HS256", { nbf: "0" }), undefined);
  assert.equal(find("HS256", { padding: "x".repeat(20_000) }), undefined);
});

test("an empty HMAC secret is rejected, because anyone could sign with it", () => {
  const options = { method: "HS256", privateKey: new Uint8Array(0), ttlMs: 1 };
  assert.throws(() => new JwtTokens(options), /missing key data/);
});
