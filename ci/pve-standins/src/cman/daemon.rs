//! The daemon of the stand-in for cman. It counts the votes of corosync's members by cman's rules,
//! answers local clients, and exits when corosync does.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::corosync::{Corosync, Engine, FakeEngine};
use super::peers::Cman;
use super::{Answer, CONF, Question, SOCKET};
use crate::args::Args;
use crate::clusterconf::{ClusterConf, KEY};
use crate::daemon;
use crate::wire::Secret;

/// The TCP port on which cman listens for its peers.
pub const PORT: u16 = 5408;
/// How long corosync may take to list this node as a member.
const START: Duration = Duration::from_mins(1);

/// Runs the daemon, in the background unless `-f`. The long options are for tests.
pub fn run(mut args: Args) -> Result<u8> {
    if !args.flag("-f") {
        return daemon::background(&args, "-f");
    }

    let conf = args.take_path("--conf", CONF);
    let key = args.take_path("--key", KEY);
    let socket = args.take_path("--socket", SOCKET);
    let name = args.value("--name").unwrap_or_else(crate::node_name);
    let listen = args
        .value("--listen")
        .map_or(Ok(SocketAddr::from(([0, 0, 0, 0], PORT))), |text| {
            text.parse()
        });
    let listen = listen.context("--listen")?;
    let (engine, poll_ms): (Box<dyn Engine>, _) = match args.value("--fake") {
        Some(file) => (Box::new(FakeEngine(file.into())), 20),
        None => (Box::new(Corosync::default()), 500),
    };
    args.end()?;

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
    mut engine: Box<dyn Engine>,
    poll_interval: Duration,
) -> Result<()> {
    let text = std::fs::read_to_string(&conf_path)
        .with_context(|| format!("reading {}", conf_path.display()))?;
    let conf = ClusterConf::parse(&text)?;
    if let Some(refusal) = conf.refusal() {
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
    let deadline = Instant::now() + START;
    let members = loop {
        if let Some(members) = engine
            .members()
            .filter(|members| members.contains_key(&node.id))
        {
            break members;
        }
        anyhow::ensure!(
            Instant::now() < deadline,
            "corosync did not answer within {START:?}"
        );
        std::thread::sleep(poll_interval);
    };

    let cman = Arc::new(Cman::new(conf, conf_path, node, Secret::new(key, "cman")));
    cman.listen(listener);
    cman.count(&members);

    let for_clients = Arc::clone(&cman);
    std::thread::spawn(move || {
        for stream in client_listener.incoming().filter_map(Result::ok) {
            let cman = Arc::clone(&for_clients);
            std::thread::spawn(move || {
                // A client that has disconnected needs no reply.
                let _ = one(&cman, &stream);
            });
        }
    });

    daemon::report_ready();
    let signals = daemon::signals()?;
    let for_signals = Arc::clone(&cman);
    std::thread::spawn(move || {
        signals.wait();
        for_signals.leave();
    });

    let result = cman.follow(engine.as_mut(), poll_interval);
    engine.stop();
    result
}

fn one(cman: &Cman, mut stream: &UnixStream) -> std::io::Result<()> {
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    let answer = match serde_json::from_str(&line)? {
        Question::Watch => return watch(cman, stream),
        Question::Status => Answer::Status(Box::new(cman.status())),
        Question::Expected(votes) if cman.expected(votes) => Answer::Fine,
        Question::Expected(_) => Answer::Invalid,
        Question::Leave(remove) => {
            if remove {
                cman.announce();
            }
            writeln!(stream, "{}", serde_json::to_string(&Answer::Fine)?)?;
            // The process is about to exit, so the reply was sent first.
            cman.leave();
            return Ok(());
        }
        Question::Reread => {
            cman.reread();
            Answer::Fine
        }
    };
    writeln!(stream, "{}", serde_json::to_string(&answer)?)
}

/// Sends the view, and then each change of it, until the client disconnects.
fn watch(cman: &Cman, mut stream: &UnixStream) -> std::io::Result<()> {
    let mut last_sent = None;
    loop {
        let view = cman.view();
        if last_sent.as_ref() != Some(&view) {
            writeln!(stream, "{}", serde_json::to_string(&view)?)?;
            last_sent = Some(view);
        }
        cman.wait(Duration::from_secs(1));
    }
}
