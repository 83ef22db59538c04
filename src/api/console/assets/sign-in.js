// The sign-in form, and the browser's part of the OpenID Connect code flow.

import * as api from "./api.js";
import { brand, code, field, input, notice } from "./components.js";
import { h, withValues } from "./dom.js";
import { message } from "./format.js";

const PENDING = "oncegate.sign-in";
const REAUTHENTICATE = "oncegate.reauthenticate";
const REDIRECT_URI = `${location.origin}/console`;

/** Makes the next sign-in in this browser ask for credentials, despite the provider's session. */
export const requireCredentials = () => localStorage.setItem(REAUTHENTICATE, "true");

async function goToProvider() {
  const { url, ...secrets } = await api.ssoStart({
    redirect_uri: REDIRECT_URI,
    reauthenticate: localStorage.getItem(REAUTHENTICATE) !== null,
  });
  sessionStorage.setItem(PENDING, JSON.stringify({ ...secrets, hash: location.hash }));
  location.assign(url);
}

/** Completes the sign-in if the provider has redirected here. Throws if it fails. */
export async function returnFromProvider() {
  const query = new URLSearchParams(location.search);
  if (!query.has("code") && !query.has("error")) return;
  const { state, nonce, verifier, hash } = JSON.parse(sessionStorage.getItem(PENDING) ?? "{}");
  sessionStorage.removeItem(PENDING);
  history.replaceState(null, "", location.pathname + (hash ?? ""));
  if (!state || query.get("state") !== state)
    throw new Error("This sign-in was not started in this tab. Sign in again.");
  // After a failure, the user must be able to choose another account.
  requireCredentials();
  if (query.has("error"))
    throw new Error(
      `The identity provider refused: ${query.get("error_description") ?? query.get("error")}`,
    );
  const authorization = { code: query.get("code"), verifier, nonce, redirect_uri: REDIRECT_URI };
  const { id_token, refresh_token } = await api.ssoTokens({ authorization });
  api.setToken(id_token, refresh_token);
  localStorage.removeItem(REAUTHENTICATE);
}

/**
 * @param {object} form
 * @param {string | null} form.issuer
 * @param {string} form.problem
 * @param {boolean} form.isWaiting Whether the node has yet to answer a submitted token.
 * @param {(token: string) => void} form.onToken
 * @param {(problem: string) => void} form.onProblem
 */
export function signInForm({ issuer, problem, isWaiting, onToken, onProblem }) {
  const onclick = () => goToProvider().catch((error) => onProblem(message(error)));
  return h(
    "form.card.stack",
    { onsubmit: withValues(({ token }) => onToken(token.trim())) },
    brand(),
    h("h1", {}, "Sign in to the console"),
    problem && notice("bad", problem),
    !isSecureContext &&
      notice("warn", "This connection is not encrypted. Enable TLS on the API listener."),
    issuer && [
      h("button.primary", { type: "button", title: issuer, onclick }, "Sign in with SSO"),
      h("small.divider.muted", {}, "or"),
    ],
    field(
      "Admin token",
      input("token", "", { type: "password", required: true, autocomplete: "current-password" }),
    ),
    issuer
      ? h("button", { disabled: isWaiting }, "Sign in with a token")
      : h("button.primary", { disabled: isWaiting }, "Sign in"),
    isWaiting && h("small.muted", { role: "status" }, `Signing in to ${location.host}…`),
    !issuer &&
      h(
        "small.muted",
        {},
        "Use the token of an ",
        code("[[admin]]"),
        " in the policy. ",
        code("oncegate dev"),
        " prints one when it starts.",
      ),
  );
}
