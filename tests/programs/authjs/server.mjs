// A shop with Auth.js. A user with many groups gets a split cookie.
import { randomUUID } from "node:crypto";
import { createServer } from "node:http";
import { buffer } from "node:stream/consumers";
import { Auth, skipCSRFCheck } from "@auth/core";
import Credentials from "@auth/core/providers/credentials";

const port = Number(process.argv[2]);
const origin = `http://127.0.0.1:${port}`;
const authorize = ({ user, groups }) => ({
  name: user,
  groups: Array.from({ length: Number(groups) }, () => randomUUID()),
});
const config = {
  basePath: "/auth",
  secret: randomUUID(),
  trustHost: true,
  skipCSRFCheck,
  providers: [Credentials({ authorize })],
  callbacks: { jwt: ({ token, user }) => ({ ...token, ...user }) },
};
const payers = [];

async function route({ url, headers }) {
  const { pathname, searchParams } = new URL(url, origin);
  if (pathname === "/payers") return Response.json(payers);
  if (pathname === "/login") {
    const form = { method: "POST", body: searchParams };
    return Auth(new Request(`${origin}/auth/callback/credentials`, form), config);
  }
  const cookies = { headers: { cookie: headers.cookie ?? "" } };
  const session = await Auth(new Request(`${origin}/auth/session`, cookies), config);
  const user = (await session.json())?.user.name;
  if (pathname === "/me") return Response.json({ user }, { status: user ? 200 : 401 });
  payers.push(user ?? "guest");
  return Response.json({ user: payers.at(-1) }, { status: 201 });
}

createServer(async (request, response) => {
  await buffer(request);
  const answer = await route(request);
  response.writeHead(answer.status, [...answer.headers].flat());
  response.end(await answer.text());
}).listen(port, "127.0.0.1");
