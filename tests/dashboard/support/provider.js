// An OpenID Connect provider on loopback, which signs in every visitor as ann and enforces PKCE.

import { createHash, generateKeyPairSync, randomUUID, sign } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";

const encode = (object) => Buffer.from(JSON.stringify(object)).toString("base64url");

/** Its `claims`, `returned` and `metadata` override fields of ID tokens, redirects and the discovery document. */
export async function startProvider() {
  const { publicKey, privateKey } = generateKeyPairSync("ed25519");
  const grants = new Map();

  const token = (iss, form) => {
    const grant = grants.get(form.code);
    grants.delete(form.code);
    const challenge = createHash("sha256").update(form.code_verifier).digest("base64url");
    const isValid =
      grant?.code_challenge === challenge && ["client_id", "redirect_uri"].every((name) => grant[name] === form[name]);
    if (!isValid) return { error: "invalid_grant" };
    const claims = { iss, sub: "ann", aud: grant.client_id, nonce: grant.nonce, exp: (Date.now() / 1000 + 600) >>> 0 };
    const groups = grant.scope === "openid groups" ? ["shop"] : [];
    const signed = `${encode({ alg: "EdDSA" })}.${encode({ ...claims, groups, ...provider.claims })}`;
    return { id_token: `${signed}.${sign(null, Buffer.from(signed), privateKey).toString("base64url")}` };
  };

  const server = createServer(async (request, response) => {
    const { origin, pathname, searchParams } = new URL(request.url, `http://${provider.host}`);
    const [, realm, endpoint] = pathname.split("/");
    const issuer = `${origin}/${realm}`;
    const json = (body) => response.writeHead(body.error ? 400 : 200).end(JSON.stringify(body));
    if (endpoint === "keys") return json({ keys: [publicKey.export({ format: "jwk" })] });
    if (endpoint === "token") return json(token(issuer, Object.fromEntries(new URLSearchParams(await text(request)))));
    if (endpoint === "authorize") {
      const [grant, code] = [Object.fromEntries(searchParams), randomUUID()];
      grants.set(code, grant);
      const returned = new URLSearchParams({ code, state: grant.state, iss: issuer, ...provider.returned });
      return response.writeHead(302, { location: `${grant.redirect_uri}&${returned}` }).end();
    }
    return json({
      issuer,
      jwks_uri: `${issuer}/keys`,
      authorization_endpoint: `${issuer}/authorize`,
      token_endpoint: `${issuer}/token`,
      scopes_supported: ["openid", "groups", "offline_access"],
      ...provider.metadata,
    });
  });
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  const provider = { host: `127.0.0.1:${server.address().port}`, claims: {}, returned: {}, metadata: {} };
  return provider;
}
