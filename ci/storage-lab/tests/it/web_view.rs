//! The web view, and `mfscli`, which is the same script.

use std::fs;
use std::io::{Read, Write};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use storage_lab::Daemon::{Chunkserver, Master, Mount};
use storage_lab::{Host, MASTER_ADDRESS, Node, output_of, wait_until};

/// Runs one of MooseFS's scripts in a Python that has first run `prelude`.
fn script(node: &Node, name: &str, prelude: &str) -> Result<Command> {
    let code = format!(
        "import os, runpy, socket, sys; {prelude}; del sys.argv[0]; \
         runpy.run_path(sys.argv[0], run_name='__main__')"
    );
    let path = node
        .programs()
        .find(name)
        .context("the script is missing")?;
    let mut command = node.command("/usr/bin/python3");
    command.args(["-c", &code]).arg(path);
    Ok(command)
}

/// Debian 12 has no Python 2.7, so Python 3 without `asyncio` stands in for it.
#[test]
fn the_disks_are_listed_without_asyncio() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.daemons(0, &[Master, Chunkserver]).start()?;
    let mfscli = || script(cluster.node(0), "mfscli", "sys.modules['asyncio'] = None");
    output_of(mfscli()?.arg("-v"))?;

    // The script leaves out a server that answers late.
    let mut list = mfscli()?;
    list.args(["-n", "-SHD", "-H", &MASTER_ADDRESS.to_string()]);
    wait_until("the disk in the list", || {
        output_of(&mut list).is_ok_and(|text| text.contains("node0/data"))
    })
}

#[test]
fn the_web_view_looks_up_no_client_and_its_pages_give_up_early() -> Result<()> {
    const PORT: u16 = 9425;

    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.create()?;
    let node = cluster.node(0);
    let page = node.data().join("options.cgi");
    // This page prints its environment.
    node.run("cp", &[&"/usr/bin/env", &page])?;

    // A lookup ends the server. It stays root, so that this machine's umask does not matter.
    let prelude = "socket.gethostbyaddr = lambda _: os._exit(1); del os.seteuid";
    let mut server = script(node, "mfscgiserv", prelude)?
        .args(["-f", "-R", "/run/node0/data", "-D", "/run/node0/system"])
        .stdout(Stdio::null())
        .spawn()?;
    // The server ends with the cluster.
    std::thread::spawn(move || server.wait());
    let mut client = None;
    wait_until("the web view", || {
        client = node.connect(node.address(), PORT).ok();
        client.is_some()
    })?;

    let mut client = client.context("no connection")?;
    client.write_all(b"GET /options.cgi HTTP/1.0\r\nHost: node\r\n\r\n")?;
    let mut answer = String::new();
    client.read_to_string(&mut answer)?;
    assert!(
        answer.contains("RES_OPTIONS=timeout:1 attempts:1"),
        "{answer}"
    );
    Ok(())
}

/// Runs a script of the build as `mfscgiserv` runs a page, or else as a command. It sees an `/etc` whose
/// configuration names the node's key file, if there is one.
fn run_script(node: &Node, path: &str, query: Option<&str>, arguments: &[&str]) -> Result<String> {
    const WITH_OWN_ETC: &str = r#"mount --bind "$0" /etc && exec /usr/bin/python3 "$@" 2>&1"#;

    let etc = tempfile::tempdir()?;
    if node.key_file().exists() {
        let setting = format!("STORAGE_KEY_FILE = {}\n", node.key_file().display());
        fs::create_dir(etc.path().join("mfs"))?;
        fs::write(etc.path().join("mfs/mfsmetalogger.cfg"), setting)?;
    }
    let prover = node.programs().find("mfssupervisor");
    let prover = prover.context("mfssupervisor is missing")?;
    let programs = prover.parent().context("no directory")?;

    let mut command = node.command("unshare");
    command.args(["--mount", "sh", "-c", WITH_OWN_ETC]);
    command.arg(etc.path()).arg(programs.join("..").join(path));
    command.env("PATH", format!("{}:/usr/bin:/bin", programs.display()));
    if let Some(query) = query {
        command.env("GATEWAY_INTERFACE", "CGI/1.1");
        command.env("QUERY_STRING", query);
    }
    output_of(command.args(arguments))
}

fn page(node: &Node, name: &str, query: &str) -> Result<String> {
    run_script(node, &format!("share/moosefs-cgi/{name}"), Some(query), &[])
}

fn mfscli(node: &Node, option: &str) -> Result<String> {
    let master = MASTER_ADDRESS.to_string();
    run_script(node, "bin/mfscli", None, &["-n", "-H", &master, option])
}

#[test]
fn the_web_view_and_mfscli_prove_the_key() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.with_key().daemons(0, &[Master, Chunkserver]).start()?;
    let node = cluster.node(0);

    // Only the chunkserver knows its disk. The scripts leave out a server that answers late.
    let disks = format!("masterhost={MASTER_ADDRESS}&sections=HD&HDdata=ALL");
    let chart = format!("host={MASTER_ADDRESS}&port=9421&id=0");
    let shows = |text: Result<String>, part| text.is_ok_and(|text| text.contains(part));
    wait_until("the disk in mfscli's list", || {
        shows(mfscli(node, "-SHD"), "node0/data")
    })?;
    wait_until("the disk on the page", || {
        shows(page(node, "mfs.cgi", &disks), "node0/data")
    })?;
    wait_until("a chart", || {
        shows(page(node, "chart.cgi", &chart), "image/png")
    })?;
    wait_until("a chart's data", || {
        shows(page(node, "chartdata.cgi", &chart), "timestamp")
    })?;

    node.write_key_file("send nothing\n")?;
    let error = mfscli(node, "-SHD")?;
    assert!(error.contains("storage.key is malformed"), "{error}");
    Ok(())
}

#[test]
fn the_web_view_changes_nothing() -> Result<()> {
    let Some(plan) = crate::plan(2) else {
        return Ok(());
    };
    let cluster = plan.start()?;
    let (node, absent) = (cluster.node(0), cluster.node(1));
    absent.kill(Mount)?;
    absent.kill(Chunkserver)?;
    cluster.wait_for_chunkservers(1)?;
    let view = |query: &str| {
        let query = format!("masterhost={MASTER_ADDRESS}&sections=CS|MS&readonly=0&{query}");
        page(node, "mfs.cgi", &query)
    };
    let logged = |change: &str| {
        let log = fs::read_to_string(node.state(Master).join("changelog.0.mfs"))?;
        anyhow::Ok(log.matches(change).count())
    };
    let changes = || anyhow::Ok([logged("CSDBOP")?, logged("SESDEL")?]);
    let before = changes()?;

    let text = view("")?;
    assert!(text.contains(&absent.address().to_string()), "{text}");
    let [running, stopped] = [node, absent].map(|node| format!("{}:9422", node.address()));
    for (command, subject) in [
        ("CSmaintenanceon", running.as_str()),
        ("CSremove", &stopped),
        ("MSremove", "2"),
    ] {
        view(&format!("{command}={subject}"))?;
        assert_eq!(changes()?, before, "{command}");
        assert!(!text.contains(command), "the page has a link for {command}");
    }

    // The same requests still work from the command line.
    mfscli(node, &format!("-CRC/{}/9422", absent.address()))?;
    mfscli(node, "-CRS/2")?;
    assert_eq!(changes()?, before.map(|count| count + 1));
    Ok(())
}
