//! Single messages on a stream, each after its length: for joins, and for commands to a running member.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Limit for a request. Anybody who reaches the peer port can send one.
pub const REQUEST_BYTES_MAX: u32 = 16 << 10;
/// Limit for a response.
pub const RESPONSE_BYTES_MAX: u32 = 16 << 20;

/// Sends a message.
pub async fn send(stream: &mut (impl AsyncWrite + Unpin), message: &[u8]) -> io::Result<()> {
    let length = u32::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), message].concat()).await?;
    stream.flush().await
}

/// Receives a message.
pub async fn receive(stream: &mut (impl AsyncRead + Unpin), bytes_max: u32) -> io::Result<Vec<u8>> {
    let length = stream.read_u32().await?;
    if length > bytes_max {
        return Err(io::Error::other(format!("a message of {length} bytes, expected at most {bytes_max}")));
    }
    let mut message = vec![0; length as usize];
    stream.read_exact(&mut message).await?;
    Ok(message)
}
