//! A wrong or forbidden request ends at most its own connection, and reveals nothing.

use anyhow::Result;
use storage_lab::Cluster;
use storage_lab::Daemon::{Chunkserver, Master};

use crate::connection::{CLIENT_BLOB, CLIENT_PORT, Connection, REGISTER_CLIENT, STATFS};

const METALOGGER_PORT: u16 = 9419;
const DATA_PORT: u16 = 9422;

const DOWNLOAD_START: u32 = 60;
const DOWNLOAD_REQUEST: u32 = 62;
const SYSLOG: u32 = 71;
const GET_CONFIG_FILE: u32 = 82;
const WRITE: u32 = 210;
const SCLASS_CREATE: u32 = 350;
const SCLASS_CHANGE: u32 = 352;
const PATH_LOOKUP: u32 = 390;
const ACCESS: u32 = 404;
const SETATTR: u32 = 410;
const SETXATTR: u32 = 480;
const SETFACL: u32 = 490;
const MASS_RESOLVE_PATHS: u32 = 536;
const NODE_INFO: u32 = 546;
const SET_ALL_NODE_ATTRIBUTES: u32 = 554;

/// Added to another length, this subtracts four.
const MINUS_FOUR: u32 = u32::MAX - 3;

/// What a connection to the metadata server has done before its wrong packet.
#[derive(Clone, Copy)]
enum Sender {
    Stranger,
    Client,
    Metalogger,
}

impl Sender {
    fn connect(self, cluster: &Cluster) -> Result<Connection> {
        match self {
            Self::Stranger => Connection::open(cluster.node(0), CLIENT_PORT),
            Self::Client => {
                let mut client = Connection::change_and_ask(cluster, "client")?;
                client.answer_to(STATFS)?;
                Ok(client)
            }
            Self::Metalogger => {
                let mut metalogger = Connection::open(cluster.node(0), METALOGGER_PORT)?;
                metalogger.send(DOWNLOAD_START, &[1])?;
                metalogger.answer_to(DOWNLOAD_START)?;
                Ok(metalogger)
            }
        }
    }
}

struct WrongPacket {
    sender: Sender,
    kind: u32,
    body: Vec<u8>,
    /// What the server logs when it refuses the packet for the right reason.
    warning: &'static str,
}

fn words(values: &[u32]) -> Vec<u8> {
    values.iter().flat_map(|word| word.to_be_bytes()).collect()
}

/// An ACL without permissions, and with one entry more than 16 bits can count.
fn oversized_acl() -> Vec<u8> {
    [&[0; 8][..], &[0xff, 0xff, 0, 1], &vec![0; 6 << 16]].concat()
}

#[rustfmt::skip]
fn wrong_packets() -> Vec<WrongPacket> {
    use Sender::{Client, Metalogger, Stranger};

    let packet = |sender, kind, parts: &[&[u8]], warning| WrongPacket { sender, kind, body: parts.concat(), warning };
    let [session, meta_session] = [b"\x02\0\x04\x39\x0a", b"\x05\0\x04\x39\x0a"];
    // The header claims a message of four bytes, which is missing.
    let empty_message = &[0, 0, 0, 0, 0, 0, 4];
    let class = b"\0\0\0\x01\x01a\0";
    let labels = &[&[0, 0, 0, 0, 255, 0, 0][..], &[0; 255 * 16]].concat();
    vec![
        packet(Stranger, REGISTER_CLIENT, &[CLIENT_BLOB, session, &words(&[MINUS_FOUR, 0])], "ACL.2 - wrong size"),
        packet(Stranger, REGISTER_CLIENT, &[CLIENT_BLOB, session, &words(&[0, MINUS_FOUR])], "ACL.2 - wrong size"),
        packet(Stranger, REGISTER_CLIENT, &[CLIENT_BLOB, meta_session, &words(&[MINUS_FOUR])], "ACL.5 - wrong size"),
        packet(Stranger, SYSLOG, &[empty_message], "SYSLOG - wrong size"),
        packet(Stranger, MASS_RESOLVE_PATHS, &[&vec![0xff; 10 << 20]], "PATHS - answer too long"),
        packet(Metalogger, SYSLOG, &[empty_message], "SYSLOG - wrong size"),
        packet(Metalogger, DOWNLOAD_REQUEST, &[&words(&[0, 0, MINUS_FOUR])], "REQUEST - answer too long"),
        // Four bytes for each of so many groups are four bytes, modulo 2^32.
        packet(Client, ACCESS, &[&words(&[1, 1, 0, (1 << 30) + 1, 0]), &[0, 0]], "ACCESS - wrong size"),
        packet(Client, PATH_LOOKUP, &[&words(&[1, 1, MINUS_FOUR, 0, 0])], "LOOKUP - wrong size"),
        packet(Client, SETXATTR, &[&words(&[1, 1]), &[0], &words(&[MINUS_FOUR]), &[0; 10]], "SETXATTR - wrong size"),
        packet(Client, SETATTR, &[&[0; 35]], "SETATTR - wrong size"),
        packet(Client, SETFACL, &[&words(&[1, 1, 0]), &[1], &oversized_acl()], "SETFACL - wrong size"),
        packet(Client, SCLASS_CREATE, &[class, labels], "CREATE - too many labels"),
        packet(Client, SCLASS_CHANGE, &[class, &[0, 0], labels], "CHANGE - too many labels"),
    ]
}

fn is_master_serving(cluster: &Cluster) -> bool {
    Sender::Stranger
        .connect(cluster)
        .is_ok_and(|mut stranger| stranger.is_served())
}

#[test]
fn the_metadata_server_refuses_packets_with_wrong_lengths() -> Result<()> {
    const SET_ACL: u8 = 8;
    const EINVAL: u8 = 6;

    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.daemons(0, &[Master]).start()?;
    let node = cluster.node(0);

    for packet in wrong_packets() {
        let warning = packet.warning;
        let mut connection = packet.sender.connect(&cluster)?;
        let logged = node.log(Master).len();
        connection.send(packet.kind, &packet.body)?;

        assert!(!connection.is_served(), "no refusal for {warning:?}");
        assert!(is_master_serving(&cluster), "a crash for {warning:?}");
        assert!(node.log(Master)[logged..].contains(warning), "{warning}");
    }

    // Of this request, a wrong part gets an answer.
    let mut client = Sender::Client.connect(&cluster)?;
    let request = [words(&[1, 1, 0]), vec![SET_ACL, 1], oversized_acl()];
    client.send(SET_ALL_NODE_ATTRIBUTES, &request.concat())?;
    assert_eq!(client.answer_to(SET_ALL_NODE_ATTRIBUTES)?[4..], [EINVAL]);
    Ok(())
}

#[test]
fn a_question_about_an_inode_needs_a_login() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.daemons(0, &[Master]).start()?;
    let about_root = words(&[1, 10, 0, 0]);

    let mut stranger = Sender::Stranger.connect(&cluster)?;
    stranger.send(NODE_INFO, &about_root)?;
    assert!(!stranger.is_served());

    let mut client = Sender::Client.connect(&cluster)?;
    client.send(NODE_INFO, &about_root)?;
    client.answer_to(NODE_INFO).map(drop)
}

#[test]
fn a_chunkserver_refuses_a_write_whose_version_contradicts_its_length() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.daemons(0, &[Master, Chunkserver]).start()?;
    let node = cluster.node(0);

    // The chunk does not exist, and the next in the chain is the same chunkserver.
    for (version, is_answered) in [(0, false), (1, true)] {
        let request: [&[u8]; 4] = [
            &[version],
            &words(&[0, 1, 1]),
            &node.address().octets(),
            &DATA_PORT.to_be_bytes(),
        ];
        let mut writer = Connection::open(node, DATA_PORT)?;
        writer.send(WRITE, &request.concat())?;
        assert_eq!(writer.answer_to(WRITE).is_ok(), is_answered);
    }
    Ok(())
}

#[test]
fn no_server_sends_its_configuration_files() -> Result<()> {
    const ENOENT: u8 = 3;

    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.daemons(0, &[Master, Chunkserver]).start()?;

    for (port, setting) in [
        (CLIENT_PORT, "EXPORTS_FILENAME"),
        (METALOGGER_PORT, "EXPORTS_FILENAME"),
        (DATA_PORT, "HDD_CONF_FILENAME"),
    ] {
        let mut stranger = Connection::open(cluster.node(0), port)?;
        let head = [0, 0, 0, 1, setting.len().try_into()?];
        stranger.send(GET_CONFIG_FILE, &[&head, setting.as_bytes()].concat())?;
        let answer = stranger.answer_to(GET_CONFIG_FILE)?;
        assert_eq!(answer[4..], [ENOENT], "port {port}");
    }
    Ok(())
}
