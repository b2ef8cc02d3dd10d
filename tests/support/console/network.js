// Disturbs the page's next PUT or DELETE. `network.plan` is `{ hold, lose, answer }`:
// - `hold` is "request" or "response", which waits for `network.release()`.
// - `lose` is "request" or "response". The page then gets a proxy's page with the status `answer`, or a network error.
{
  const real = fetch;
  const network = (window.network = { plan: null, release: null, open: 0, writes: 0, asked: 0, identified: 0 });
  network.wake = () => document.dispatchEvent(new Event("visibilitychange"));

  const held = () => new Promise((resolve) => (network.release = resolve)).then(() => (network.release = null));

  const write = async (path, options) => {
    const { hold, lose, answer } = network.plan ?? {};
    network.plan = null;
    network.last = { path, options };
    if (hold === "request") await held();
    const response = lose === "request" ? null : await real(path, options);
    if (hold === "response") await held();
    if (!lose) return response;
    if (answer) return new Response("<h1>A proxy</h1>", { status: answer });
    throw new TypeError("the connection was lost");
  };

  /** Count a WhoAmI call as answered only after the page has acted on its response. */
  const identify = async (path, options) => {
    const number = (network.asked += 1);
    const response = await real(path, options);
    const text = await response.text();
    response.text = async () => {
      setTimeout(() => (network.identified = number));
      return text;
    };
    return response;
  };

  window.fetch = (path, options = {}) => {
    if (!["PUT", "DELETE"].includes(options.method)) {
      network.open += 1;
      return (String(path).endsWith("/WhoAmI") ? identify : real)(path, options).finally(() => (network.open -= 1));
    }
    network.writes += 1;
    return write(path, options).finally(() => (network.writes -= 1));
  };
}
