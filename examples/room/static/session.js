// The token is in localStorage, which tabs share. Unlike a cookie it is separate for each port,
// so one browser can be a different user at each server of two_hosts.py.
export const token = localStorage.getItem("token") ?? "";

async function post(path, body) {
  const headers = { "Content-Type": "application/json" };
  const response = await fetch(path, { method: "POST", headers, body: JSON.stringify(body) });
  const result = await response.json();
  if (!response.ok) throw new Error(result.detail);
  return result;
}

export const currentUser = () => post("/user", { token }); // null if the session has ended
export const signIn = async (name) => localStorage.setItem("token", await post("/login", { name }));
export const signOut = () => post("/logout", { token });
