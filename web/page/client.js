// The calls of the daemon, and the session for them.

/** An answer that says no. */
export class Refusal extends Error {
  /** @param {number} status @param {string} why */
  constructor(status, why) {
    super(why);
    this.status = status;
  }
}

/** @returns {Session | null} */
export const session = () => JSON.parse(localStorage.getItem("session") ?? "null");

export const logout = () => localStorage.removeItem("session");

/**
 * @template T
 * @param {string} path
 * @param {object} [body] makes it a POST, for which the daemon has the time limit
 * @returns {Promise<T>}
 */
async function call(path, body) {
  const response = await fetch(`api/${path}`, {
    headers: { Authorization: `Bearer ${session()?.token ?? ""}` },
    ...(body ? { method: "POST", body: JSON.stringify(body) } : { signal: AbortSignal.timeout(15000) }),
  });
  const answer = await response.json();
  if (!response.ok) throw new Refusal(response.status, answer.error);
  return answer;
}

/** Uses the link by which the page was opened, if it was, and takes it out of the address. */
export async function login() {
  const code = /^#login=(.*)/.exec(location.hash)?.[1];
  if (code === undefined) return;
  history.replaceState(null, "", location.pathname);
  localStorage.setItem("session", JSON.stringify(await call("login", { code })));
}

/** @param {Feed | undefined} last @returns {Promise<Feed>} */
export async function follow(last) {
  /** @type {Feed} */
  const news = await call(`state?cursor=${last?.cursor ?? ""}`);
  return { ...last, ...news };
}

/** @param {string} text @returns {Promise<Record<number, Card>>} */
export const search = (text) => call(`search?${new URLSearchParams({ text })}`);

/** @param {Placed} p @param {number} to @returns {Promise<{bytes: number, frozen_us: number}>} */
export const migrate = (p, to) => call("migrate", { pid: p.pid, from: p.node, to });

/** @returns {Promise<Health>} */
export const checkHealth = () => call("health");

/**
 * @param {"restart" | "move" | "logs" | "drain" | "undrain"} action @param {Target} target
 * @returns {Promise<{output: string}>}
 */
export const command = (action, target) => call(`command/${action}`, target);

/** @param {number[]} uids @returns {Promise<Record<number, string>>} */
export const userNames = (uids) => call(`users?uids=${uids}`);
