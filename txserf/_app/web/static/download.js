// Request JSON from txserf, over a connection that may be slow, or may hang.

export const STALL_TIMEOUT_MS = 10_000;

/**
 * Return the JSON of a path. The response may take any time, as long as it makes progress.
 *
 * @param options.stallTimeout the ms without a byte, after which this fails with `AbortError`.
 * @param options.token txserf's token, or "".
 */
export async function download(path, { stallTimeout = STALL_TIMEOUT_MS, token = "" } = {}) {
  const controller = new AbortController();
  let timer;
  function restartTimer() {
    clearTimeout(timer);
    timer = setTimeout(() => controller.abort(), stallTimeout);
  }

  // An empty header would replace the password that the browser sends to a proxy.
  const headers = token === "" ? {} : { Authorization: `Bearer ${token}` };
  try {
    restartTimer();
    const response = await fetch(path, { headers, signal: controller.signal });
    if (!response.ok) throw new Error(`${path}: ${response.status}`);

    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let text = "";
    while (true) {
      restartTimer();
      const { value, done } = await reader.read();
      if (done) return JSON.parse(text);
      text += value;
    }
  } finally {
    clearTimeout(timer);
  }
}
