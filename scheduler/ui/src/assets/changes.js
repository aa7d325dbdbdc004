// The worker that hears of changes for all tabs of a browser. A browser opens six connections to a host, so a stream for each tab
// would leave none for pages. Where workers cannot be shared, as on some phones, each tab has one, and only visible tabs a stream.
'use strict';

/** Time after which a stream that the master has refused is opened again. */
const RETRY_MILLIS = 5000;

/** The visible tabs. One that crashes stays here, so the stream may then be open while all tabs are hidden. */
const visible = new Set();
/** Log index up to which the visible tabs know of changes. */
let known = 0;
let stream = null;

/** Opens the stream if a tab is visible, and closes it if none is. */
function openOrClose() {
  if (visible.size === 0) {
    stream?.close();
  } else if (stream === null || stream.readyState === EventSource.CLOSED) {
    stream = new EventSource(`/ui/changes?since=${known}`);
    stream.onmessage = ({ data: topics, lastEventId }) => {
      known = Number(lastEventId);
      for (const tab of visible) tab.postMessage(topics);
    };
    stream.onerror = () => {
      // The browser tries again by itself, unless the master has refused. Meanwhile the tabs find out whether it is away.
      if (stream.readyState === EventSource.CONNECTING) for (const tab of visible) tab.postMessage('');
      setTimeout(openOrClose, RETRY_MILLIS);
    };
  }
}

/** Listens to a tab. It sends the log index of its page when it becomes visible, and `null` when it is hidden. */
function listen(tab) {
  tab.onmessage = ({ data: index }) => {
    if (index === null) {
      visible.delete(tab);
    } else {
      // The stream is closed, and begins with this index.
      if (visible.size === 0) known = index;
      // The other tabs have heard of changes since this page was made. Their topics are not kept: an empty text stands for all.
      if (index < known) tab.postMessage('');
      visible.add(tab);
    }
    openOrClose();
  };
}

self.onconnect = ({ ports: [tab] }) => listen(tab);
// A worker that is not shared has no ports: its tab writes to the worker itself.
listen(self);
