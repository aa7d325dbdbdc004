//! The kinds of load that requests put on a master.

/// What a request costs, which decides on the limits and queues that it passes. Beside these, each large body and each large
/// response is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cost {
    /// Takes equally long however much there is in the cluster, and never waits in a queue.
    Constant,
    /// Like `Constant`, but `Long` if it searches for the text in the parameter `q`.
    Search,
    /// Waits for a slot if its query or its document is long, or if other requests of its client took long lately.
    Measured,
    /// Like `Measured`, but reads no document, and may wait long for tasks. So it keeps no slot of those for documents.
    Waiting,
    /// Always waits for a slot.
    Long,
    /// Like `Long`, and changes nothing, whatever its method is.
    Plan,
    /// Counts as an event stream for as long as the client reads.
    EventStream,
    /// Counts as a log for as long as the client reads.
    LogStream,
    /// Counts as a wait for as long as the client reads.
    Outcome,
    /// Counts as a transfer until its response is sent. Neither body is limited in size or time, and the handler reads that of
    /// the request itself.
    Transfer,
    /// Runs a command behind a WebSocket, so it is no read, although its method is `GET`.
    Session,
}
