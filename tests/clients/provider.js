// An OpenID provider that issues JWT access tokens with the client credentials grant.
//
// It prints `listening ADDRESS`. A test controls it with GET requests below /test, which `actions` lists.
const { generateKeyPairSync, sign } = require('node:crypto');
const { once } = require('node:events');
const { readFileSync } = require('node:fs');
const { createServer } = require('node:http');
const https = require('node:https');
const { Provider } = require('oidc-provider');

const DEVICES = ['pump', 'valve', 'fan'];
const SECRET = 'the secret of every test client';
const KEY_TYPES = {
  RS256: ['rsa', { modulusLength: 2048 }],
  PS256: ['rsa', { modulusLength: 2048 }],
  ES256: ['ec', { namedCurve: 'P-256' }],
  ES384: ['ec', { namedCurve: 'P-384' }],
  EdDSA: ['ed25519'],
};
const FAULTS = {
  unreachable: (response) => response.socket.resetAndDestroy(),
  silent: () => {},
  error: (response) => response.writeHead(503).end(),
  html: (response) => response.end('<html>Maintenance</html>'),
  empty: (response) => response.end('{"keys":[]}'),
  huge: (response) => response.end(' '.repeat(256 * 1024 + 1)),
};

const pairs = new Map();
let issuer, handler, fault;
let fetches = 0;

// A key ID starts with its algorithm: ES256-old.
const algorithmOf = (kid) => kid.split('-')[0];

function pair(kid) {
  if (!pairs.has(kid)) pairs.set(kid, generateKeyPairSync(...KEY_TYPES[algorithmOf(kid)]));
  return pairs.get(kid);
}

function provider(kids) {
  const jwk = (kid) => ({ ...pair(kid).privateKey.export({ format: 'jwk' }), kid, alg: algorithmOf(kid) });
  const client = (device) => ({
    client_id: device,
    client_secret: SECRET,
    grant_types: ['client_credentials'],
    response_types: [],
    id_token_signed_response_alg: algorithmOf(kids[0]),
  });
  const getResourceServerInfo = (context, audience) => ({
    audience,
    scope: '',
    accessTokenFormat: 'jwt',
    jwt: { sign: { kid: context.get('key'), alg: algorithmOf(context.get('key')) } },
  });
  return new Provider(issuer, {
    clients: DEVICES.map(client),
    jwks: { keys: kids.map(jwk) },
    enabledJWA: { idTokenSigningAlgValues: Object.keys(KEY_TYPES) },
    ttl: { ClientCredentials: (context) => Number(context.get('ttl')) },
    extraTokenClaims: (_, token) => ({ serial: `sn-${token.clientId}` }),
    features: {
      devInteractions: { enabled: false },
      clientCredentials: { enabled: true },
      resourceIndicators: { enabled: true, getResourceServerInfo },
    },
  });
}

// A SPIFFE bundle, in which each key is named after its use.
function bundle() {
  const jwk = (use) => ({ ...pair(`RS256-${use}`).publicKey.export({ format: 'jwk' }), kid: `RS256-${use}`, use });
  return JSON.stringify({ keys: ['x509-svid', 'jwt-svid'].map(jwk), spiffe_sequence: 1 });
}

const actions = {
  bundle,
  // Signs claims that this provider would not issue, given in base64url, with an RS256 key.
  sign({ key, claims }) {
    const signed = `${Buffer.from(JSON.stringify({ alg: 'RS256', kid: key })).toString('base64url')}.${claims}`;
    return `${signed}.${sign('sha256', Buffer.from(signed), pair(key).privateKey).toString('base64url')}`;
  },
  // Restarts the provider with these signing keys.
  keys: ({ ids }) => void (handler = provider(ids.split(',')).callback()),
  // Breaks the JWKS endpoint, or repairs it if the name is `none`.
  fault: ({ name }) => void (fault = FAULTS[name]),
  fetches: () => String(fetches),
  pem: ({ key }) => pair(key).publicKey.export({ format: 'pem', type: 'spki' }),
  // Also serves HTTPS, with the certificate and key in a PEM file. Returns the URL of the JWKS.
  async https({ file }) {
    const secure = https.createServer({ cert: readFileSync(file), key: readFileSync(file) }, serve);
    await once(secure.listen(0, '127.0.0.1'), 'listening');
    return `https://127.0.0.1:${secure.address().port}/jwks`;
  },
  async token({ device, key, ttl = '3600', audience = 'urn:revoq' }) {
    const response = await fetch(`${issuer}/token`, {
      method: 'POST',
      headers: { authorization: `Basic ${btoa(`${device}:${SECRET}`)}`, key, ttl },
      body: new URLSearchParams({ grant_type: 'client_credentials', resource: audience }),
    });
    if (!response.ok) throw new Error(await response.text());
    return (await response.json()).access_token;
  },
};

async function act(url, response) {
  try {
    response.end(await actions[url.pathname.split('/')[2]](Object.fromEntries(url.searchParams)));
  } catch (error) {
    response.writeHead(500).end(String(error));
  }
}

function serve(request, response) {
  const url = new URL(request.url, issuer);
  if (url.pathname.startsWith('/test/')) return act(url, response);
  if (url.pathname === '/jwks') {
    fetches += 1;
    if (fault) return fault(response);
  }
  return handler(request, response);
}

const server = createServer(serve);
// The provider requests tokens from itself, which must not race with the end of an idle connection.
server.keepAliveTimeout = 0;
server.listen(0, '127.0.0.1', () => {
  issuer = `http://127.0.0.1:${server.address().port}`;
  console.log(`listening ${new URL(issuer).host}`);
});
