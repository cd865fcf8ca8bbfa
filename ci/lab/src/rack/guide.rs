//! Runs the commands of a how-to guide on servers, as they are written.

use std::collections::VecDeque;

use anyhow::{Context, Result, bail, ensure};

use super::Rack;
use crate::shell_blocks::{self, ShellBlock};

/// The blocks of a guide that a scenario has not come to yet.
pub(crate) struct Guide(VecDeque<ShellBlock>);

impl Guide {
    pub(crate) fn open(name: &str) -> Result<Self> {
        let blocks = shell_blocks::read_document(&format!("docs/how-to/{name}.md"))?;
        Ok(Self(blocks.into()))
    }

    /// The next block. It must contain `part`, so that a scenario cannot get out of step with its
    /// guide.
    pub(crate) fn step(&mut self, part: &str) -> Result<GuideStep> {
        let block = self
            .0
            .pop_front()
            .with_context(|| format!("the guide ends before `{part}`"))?;
        ensure!(
            block.text.contains(part),
            "{}: the scenario expects `{part}` in this block",
            block.location
        );
        Ok(GuideStep {
            block,
            answer: "yes".to_owned(),
        })
    }

    /// Fails if the guide has further blocks.
    pub(crate) fn finish(self) -> Result<()> {
        if let Some(block) = self.0.front() {
            bail!("{}: the scenario does not run this block", block.location);
        }
        Ok(())
    }
}

/// One block of a guide.
pub(crate) struct GuideStep {
    block: ShellBlock,
    /// What the reader types to confirm a plan.
    answer: String,
}

impl GuideStep {
    /// Puts `name` in the place of `NODE`, and confirms with it.
    pub(crate) fn for_node(self, name: &str) -> Self {
        self.replacing("NODE", name).confirmed_with(name)
    }

    /// Puts the reader's `own` value in the place of the guide's `example`.
    pub(crate) fn replacing(mut self, example: &str, own: &str) -> Self {
        self.block.text = self.block.text.replace(example, own);
        self
    }

    pub(crate) fn confirmed_with(mut self, answer: &str) -> Self {
        answer.clone_into(&mut self.answer);
        self
    }

    /// A line for root's shell that runs the block up to its first failure.
    pub(crate) fn command(&self) -> String {
        let quoted = self.block.text.replace('\'', r"'\''");
        format!("bash -ec '{quoted}' <<<{}", self.answer)
    }

    /// Runs the block once. It must succeed, and print each of `parts`. The log gets its output,
    /// from which the guides' samples are taken.
    pub(crate) fn run(&self, rack: &Rack, index: usize, parts: &[&str]) -> Result<()> {
        let location = &self.block.location;
        rack.note(&format!("server {index} runs {location}"));
        rack.run_and_show(index, &self.command(), parts)
    }

    /// Repeats the block until it succeeds, for a step at which the guide tells its reader to wait.
    pub(crate) fn wait(&self, rack: &Rack, index: usize) -> Result<()> {
        let location = &self.block.location;
        rack.note(&format!("server {index} waits for {location}"));
        rack.wait_on(index, &self.command())
    }
}
