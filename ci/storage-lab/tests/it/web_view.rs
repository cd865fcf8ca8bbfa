//! The web view, and `mfscli`, which is the same script.

use std::io::{Read, Write};
use std::process::Stdio;

use anyhow::{Context, Result};
use storage_lab::Daemon::{Chunkserver, Master};
use storage_lab::{Host, MASTER_ADDRESS, Node, output_of, wait_until};

/// Runs one of MooseFS's scripts in a Python that has first run `prelude`.
fn script(node: &Node, name: &str, prelude: &str) -> Result<std::process::Command> {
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
