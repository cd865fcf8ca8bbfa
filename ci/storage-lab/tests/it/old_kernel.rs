//! What the mount asks of kernel 2.6.32. This machine's kernel stands in for it.

use std::fs;

use anyhow::Result;
use storage_lab::Daemon::{Master, Mount};

#[test]
fn the_option_direct_enable_reaches_the_kernel() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let plan = plan.setting(Mount, "direct_enable");
    let cluster = plan.daemons(0, &[Master]).start()?;
    let node = cluster.node(0);

    // Only an OpenVZ kernel accepts the option.
    node.start_under(Mount, &["strace", "-Dqq", "-s999", "--trace=mount"])
        .unwrap_err();
    let is_the_call = |line: &str| line.contains("mount(") && line.contains("direct_enable");
    assert!(node.log(Mount).lines().any(is_the_call));
    Ok(())
}

#[test]
fn a_2_6_kernel_is_not_told_to_forget_a_name() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.daemons(0, &[Master]).start()?;
    let node = cluster.node(0);
    node.start_under(Mount, &["setarch", "--uname-2.6"])?;

    // A removed snapshot causes at once what an idle directory causes after 30 s.
    let [file, copy] = ["file", "copy"].map(|name| node.mount().join(name));
    fs::write(&file, "")?;
    node.run("mfsmakesnapshot", &[&file, &copy])?;
    node.run("mfsrmsnapshot", &[&copy])?;
    let history = node.mount().join(".ophistory");
    let line = node.run(
        "timeout",
        &[&"120", &"grep", &"-m1", &"invalidate entry", &history],
    )?;
    assert!(line.contains("copy): not supported"), "{line}");
    Ok(())
}
