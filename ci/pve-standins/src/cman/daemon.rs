//! The daemon of the stand-in for cman. It counts the votes of corosync's members by cman's rules,
//! answers local clients, and exits when corosync does.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};
use std::os::fd::AsRawFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::sys::socket::{Shutdown, shutdown};

use super::corosync::{Corosync, FakeEngine, MembershipEngine};
use super::peers::Cman;
use super::{CmanReply, CmanRequest, LOCAL_CONF_PATH, SOCKET_PATH};
use crate::args::Args;
use crate::clusterconf::{AUTHKEY_PATH, ClusterConf};
use crate::daemon;
use crate::wire::ChannelKey;

/// The TCP port on which cman listens for its peers.
pub const CMAN_PORT: u16 = 5408;
/// How long corosync may take to list this node as a member.
const COROSYNC_START_TIMEOUT: Duration = Duration::from_mins(1);

/// Runs the daemon, in the background unless `-f`. The long options are for tests.
pub fn run(mut args: Args) -> Result<u8> {
    if !args.take_flag("-f") {
        return daemon::start_in_background(&args, "-f");
    }

    let conf = args.take_path("--conf", LOCAL_CONF_PATH);
    let key = args.take_path("--key", AUTHKEY_PATH);
    let socket = args.take_path("--socket", SOCKET_PATH);
    let name = args.take_value("--name").unwrap_or_else(crate::node_name);
    let listen = args
        .take_value("--listen")
        .map_or(Ok(SocketAddr::from(([0, 0, 0, 0], CMAN_PORT))), |text| {
            text.parse()
        });
    let listen = listen.context("--listen")?;
    let (engine, poll_ms): (Box<dyn MembershipEngine>, _) = match args.take_value("--fake") {
        Some(file) => (Box::new(FakeEngine(file.into())), 20),
        None => (Box::new(Corosync::default()), 500),
    };
    args.require_empty()?;

    let result = serve(
        conf,
        &key,
        &socket,
        &name,
        listen,
        engine,
        Duration::from_millis(poll_ms),
    );
    // The socket is missing if the daemon failed before binding it.
    let _ = std::fs::remove_file(&socket);
    match result {
        Ok(()) => Ok(0),
        Err(error) => {
            daemon::report(&format!("{error:#}"));
            Ok(1)
        }
    }
}

fn serve(
    conf_path: PathBuf,
    key: &Path,
    socket: &Path,
    name: &str,
    listen: SocketAddr,
    mut engine: Box<dyn MembershipEngine>,
    poll_interval: Duration,
) -> Result<()> {
    let text = std::fs::read_to_string(&conf_path)
        .with_context(|| format!("reading {}", conf_path.display()))?;
    let conf = ClusterConf::parse(&text)?;
    if let Some(refusal) = conf.reason_to_refuse() {
        anyhow::bail!("{refusal}");
    }
    let node = conf
        .node(name)
        .with_context(|| format!("Unable to find node name {name} in cluster.conf"))?;
    let node = node.clone();

    let key = std::fs::read(key).with_context(|| format!("reading {}", key.display()))?;
    let listener = TcpListener::bind(listen).with_context(|| format!("listening at {listen}"))?;
    // An earlier daemon may have left its socket behind.
    let _ = std::fs::remove_file(socket);
    let client_listener =
        UnixListener::bind(socket).with_context(|| format!("listening at {}", socket.display()))?;

    engine.configure(&conf, false)?;
    let deadline = Instant::now() + COROSYNC_START_TIMEOUT;
    let members = loop {
        if let Some(members) = engine
            .members()
            .filter(|members| members.contains_key(&node.id))
        {
            break members;
        }
        anyhow::ensure!(
            Instant::now() < deadline,
            "corosync did not answer within {COROSYNC_START_TIMEOUT:?}"
        );
        std::thread::sleep(poll_interval);
    };

    let cman = Arc::new(Cman::new(
        conf,
        conf_path,
        node,
        ChannelKey::new(key, "cman"),
    ));
    cman.listen(listener.try_clone().context("copying a socket")?);
    cman.update_members(&members);

    let for_clients = Arc::clone(&cman);
    std::thread::spawn(move || {
        for stream in client_listener.incoming().filter_map(Result::ok) {
            let cman = Arc::clone(&for_clients);
            std::thread::spawn(move || {
                // A client that has disconnected needs no reply.
                let _ = serve_client(&cman, &stream);
            });
        }
    });

    daemon::report_ready();
    let signals = daemon::catch_stop_signals()?;
    let for_signals = Arc::clone(&cman);
    std::thread::spawn(move || {
        signals.wait();
        for_signals.leave();
    });

    let result = cman.follow_engine(engine.as_mut(), poll_interval);
    engine.stop();
    // The init script starts the next daemon as soon as the clients' socket is gone, so the port has
    // to be free before that.
    shutdown(listener.as_raw_fd(), Shutdown::Both).context("closing the peers' port")?;
    result
}

fn serve_client(cman: &Cman, mut stream: &UnixStream) -> std::io::Result<()> {
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    let answer = match serde_json::from_str(&line)? {
        CmanRequest::Watch => return stream_views(cman, stream),
        CmanRequest::Status => CmanReply::Status(Box::new(cman.status())),
        CmanRequest::SetExpected(votes) if cman.set_expected_votes(votes) => CmanReply::Accepted,
        CmanRequest::SetExpected(_) => CmanReply::Invalid,
        CmanRequest::Leave(remove) => {
            if remove {
                cman.announce_removal();
            }
            writeln!(stream, "{}", serde_json::to_string(&CmanReply::Accepted)?)?;
            // The process is about to exit, so the reply was sent first.
            cman.leave();
            return Ok(());
        }
        CmanRequest::Reread => {
            cman.reload_conf();
            CmanReply::Accepted
        }
    };
    writeln!(stream, "{}", serde_json::to_string(&answer)?)
}

/// Sends the view, and then each change of it, until the client disconnects.
fn stream_views(cman: &Cman, mut stream: &UnixStream) -> std::io::Result<()> {
    let mut last_sent = None;
    loop {
        let view = cman.view();
        if last_sent.as_ref() != Some(&view) {
            writeln!(stream, "{}", serde_json::to_string(&view)?)?;
            last_sent = Some(view);
        }
        cman.wait_for_change(Duration::from_secs(1));
    }
}
