/* Starts the page. */

if (saved) {
  show();
} else {
  follow();
  poll();
  setInterval(fetchDetail, DETAIL_MS);
  document.addEventListener("visibilitychange", () => {
    if (document.hidden) return stream.connection.releaseIfHidden();
    if (stream.connection.controller.signal.aborted) reopenStream();
    polling.pause.wake();
    render();
  });
}
setInterval(changed, 1000); // for the ages
