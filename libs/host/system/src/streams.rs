//! One type for all connections that HTTP runs over. hyper's drivers are large, and are compiled again for each type of connection.

use tokio::io::{AsyncRead, AsyncWrite};

/// A connection, such as a socket with or without TLS.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for S {}

/// A connection of any type.
pub type BoxedStream = Box<dyn ByteStream>;
