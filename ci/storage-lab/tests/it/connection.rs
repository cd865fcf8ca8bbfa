//! A connection to the metadata server. Unlike a mount, it shows which packets arrive.

use std::io::{Read, Write};
use std::net::TcpStream;

use anyhow::Result;
use storage_lab::{Cluster, MASTER_ADDRESS, Node};

pub const CLIENT_PORT: u16 = 9421;

pub const KEEP_ALIVE: u32 = 0;
const GET_VERSION: u32 = 10;
const GET_SETTING: u32 = 80;
pub const REGISTER_CLIENT: u32 = 400;
pub const STATFS: u32 = 402;

/// The beginning of every `REGISTER_CLIENT`.
pub const CLIENT_BLOB: &[u8] = b"DjI1GAQDULI5d2YjA26ypc3ovkhjvhciTQVx3CS4nYgtBoUcsljiVpsErJENHaw0";

pub struct Connection(TcpStream);

impl Connection {
    pub fn open(node: &Node, port: u16) -> Result<Self> {
        let stream = node.connect(MASTER_ADDRESS, port)?;
        stream.set_nodelay(true)?;
        Ok(Self(stream))
    }

    /// Takes over a connection that the caller has begun.
    pub fn on(stream: TcpStream) -> Self {
        Self(stream)
    }

    /// Opens a session, which is a change with this `name` in it, and then asks a question.
    pub fn change_and_ask(cluster: &Cluster, name: &str) -> Result<Self> {
        let mut client = Self::open(cluster.node(0), CLIENT_PORT)?;
        client.open_session(name)?;
        client.send(STATFS, &[0, 0, 0, 1])?;
        Ok(client)
    }

    /// Returns the session's id.
    pub fn open_session(&mut self, name: &str) -> Result<[u8; 4]> {
        const NEW_SESSION: &[u8] = b"\x02\0\x04\x39\x0a";
        let length = u32::try_from(name.len() + 1)?.to_be_bytes();
        let body = [
            CLIENT_BLOB,
            NEW_SESSION,
            &length,
            name.as_bytes(),
            b"\0\0\0\0\x02/\0",
        ];
        self.send(REGISTER_CLIENT, &body.concat())?;
        Ok(self.answer_to(REGISTER_CLIENT)?[4..8].try_into()?)
    }

    pub fn send(&mut self, kind: u32, body: &[u8]) -> Result<()> {
        let length = u32::try_from(body.len())?;
        Ok(self
            .0
            .write_all(&[&kind.to_be_bytes(), &length.to_be_bytes(), body].concat())?)
    }

    fn receive(&mut self) -> Result<(u32, Vec<u8>)> {
        let mut header = [[0; 4]; 2];
        self.0.read_exact(header.as_flattened_mut())?;
        let [kind, length] = header.map(u32::from_be_bytes);
        let mut body = vec![0; length.try_into()?];
        self.0.read_exact(&mut body)?;
        Ok((kind, body))
    }

    /// The next packet of one of these types.
    pub fn wait_for(&mut self, kinds: &[u32]) -> Result<(u32, Vec<u8>)> {
        for _ in 0..120 {
            let packet = self.receive()?;
            if kinds.contains(&packet.0) {
                return Ok(packet);
            }
        }
        anyhow::bail!("no packet of the types {kinds:?} came")
    }

    pub fn answer_to(&mut self, request: u32) -> Result<Vec<u8>> {
        Ok(self.wait_for(&[request + 1])?.1)
    }

    pub fn setting(&mut self, name: &str) -> Result<String> {
        let head = [0, 0, 0, 1, name.len().try_into()?];
        self.send(GET_SETTING, &[&head, name.as_bytes()].concat())?;
        Ok(String::from_utf8(
            self.answer_to(GET_SETTING)?.split_off(head.len()),
        )?)
    }

    /// Whether the server still answers on this connection.
    pub fn is_served(&mut self) -> bool {
        self.send(GET_VERSION, &[]).is_ok() && self.answer_to(GET_VERSION).is_ok()
    }

    /// The server sends a keep-alive only after a second with nothing else to send.
    pub fn assert_held(&mut self) -> Result<()> {
        assert_eq!(self.receive()?.0, KEEP_ALIVE);
        Ok(())
    }
}
