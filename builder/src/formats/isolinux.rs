//! The isolinux configuration: parses the stock one, and adds labels that install unattended.
//!
//! The texts that are written here are part of the ISO's bytes, and `customize` needs the boot
//! notice to be as long as on ISOs of earlier releases.

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::text;

/// The default label, which runs the boot check and then the installation.
pub(crate) const DEFAULT_LABEL: &str = "cias";
/// The label that installs without the boot check. A person can give it more kernel arguments.
pub(crate) const DIRECT_LABEL: &str = "cias-direct";
/// The label that overwrites a finished installation.
pub(crate) const REINSTALL_LABEL: &str = "cias-reinstall";
/// The boot check, next to the menu. isolinux starts a file with an unknown extension as a kernel.
pub(crate) const BOOT_CHECK_FILE: &str = "cias.lnx";
/// Allows the installer to overwrite a finished installation.
pub(crate) const REINSTALL_ARG: &str = "cias.reinstall";
/// Makes the installation unattended.
pub(crate) const UNATTENDED_ARG: &str = "cias.auto";
/// How long a person has to choose another label, in tenths of a second.
pub(crate) const TIMEOUT_TENTHS: u32 = 30;
/// Settings of the stock file that would override ours wherever they are.
const OVERRIDING_KEYWORDS: [&str; 6] = [
    "default",
    "timeout",
    "totaltimeout",
    "ontimeout",
    "prompt",
    "display",
];
/// A site has the name of its cluster, which is at most this long.
const MAX_SITE_NAME: usize = 15;
/// File with the text above the prompt, next to the menu.
pub(crate) const NOTICE_FILE: &str = "cias.txt";
/// Linux 2.6.32 keeps 2048 bytes of the kernel line, including the final zero, and drops the rest
/// (`COMMAND_LINE_SIZE`, arch/x86/include/asm/setup.h).
const MAX_KERNEL_LINE: usize = 2047;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BootMenu {
    /// Value of `default`, if set.
    pub(crate) default: Option<String>,
    /// Whether a menu program shows the labels, instead of the `boot:` prompt.
    pub(crate) graphical: bool,
    /// Arguments for labels that have none of their own.
    pub(crate) append: Option<String>,
    pub(crate) labels: Vec<BootLabel>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BootLabel {
    pub(crate) name: String,
    /// Kernel file, as written.
    pub(crate) kernel: Option<String>,
    /// Kernel arguments, as written.
    pub(crate) append: Option<String>,
    /// Value of the `initrd` setting.
    pub(crate) initrd: Option<String>,
}

impl BootLabel {
    /// The kernel arguments, except those that name initrds.
    pub(crate) fn args_without_initrds(&self) -> impl Iterator<Item = &str> {
        self.append
            .iter()
            .flat_map(|text| text.split_whitespace())
            .filter(|arg| !arg.starts_with("initrd="))
    }

    /// The initrd files, from the setting or from the kernel arguments.
    pub(crate) fn initrds(&self) -> Vec<&str> {
        let args = self.append.iter().flat_map(|text| text.split_whitespace());
        let from_args = args
            .filter_map(|arg| arg.strip_prefix("initrd="))
            .next_back();
        let list = self.initrd.as_deref().or(from_args).unwrap_or_default();
        list.split(',').filter(|name| !name.is_empty()).collect()
    }
}

/// Splits a line into its keyword (in lower case) and value. `None` for blank lines and comments.
fn parse_setting(line: &str) -> Option<(String, &str)> {
    let line = line.trim();
    if line.is_empty() || line.starts_with('#') {
        return None;
    }
    let (key, value) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
    Some((key.to_ascii_lowercase(), value.trim()))
}

/// Value of a setting of the whole menu; the last one counts, as for isolinux.
pub(crate) fn global_setting<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    text.lines()
        .filter_map(parse_setting)
        .filter(|(found, _)| found == key)
        .map(|(_, value)| value)
        .next_back()
}

/// Reads a configuration.
pub(crate) fn parse(text: &str) -> BootMenu {
    let mut menu = BootMenu::default();
    for (key, value) in text.lines().filter_map(parse_setting) {
        let owned = Some(value.to_owned());
        match (key.as_str(), menu.labels.last_mut()) {
            ("default", _) => menu.default = owned,
            ("ui", _) => menu.graphical = true,
            ("label", _) => menu.labels.push(BootLabel {
                name: value.to_owned(),
                ..BootLabel::default()
            }),
            ("kernel" | "linux", Some(label)) => label.kernel = owned,
            ("append", Some(label)) => label.append = owned,
            ("append", None) => menu.append = owned,
            ("initrd", Some(label)) => label.initrd = owned,
            _ => {}
        }
    }

    menu.graphical |= menu.menu_program().is_some();
    for label in &mut menu.labels {
        // A dash means no arguments, not even the global ones.
        label.append = match label.append.take() {
            Some(text) if text == "-" => None,
            None => menu.append.clone(),
            own => own,
        };
    }
    menu
}

impl BootMenu {
    /// The menu program (`*.c32`), if `default` names one instead of a label.
    fn menu_program(&self) -> Option<&str> {
        let program = self.default.as_deref()?;
        let file = program.split_whitespace().next()?;
        file.strip_suffix(".c32").map(|_| program)
    }

    /// The names of all labels, with commas between them.
    pub(crate) fn label_names(&self) -> String {
        let names: Vec<_> = self
            .labels
            .iter()
            .map(|label| label.name.as_str())
            .collect();
        names.join(", ")
    }

    /// The label that starts the normal stock installation: the default one, or `linux`.
    pub(crate) fn normal_label(&self) -> Result<&BootLabel> {
        let default = self
            .default
            .as_deref()
            .and_then(|value| value.split_whitespace().next());
        for name in default.into_iter().chain(["linux"]) {
            let label = self
                .labels
                .iter()
                .find(|label| label.name.eq_ignore_ascii_case(name));
            if let Some(label) = label
                && label.kernel.is_some()
                && !label.initrds().is_empty()
            {
                return Ok(label);
            }
        }

        Err(ErrorClass::BadInput.error(format!(
            "the boot menu has no default label and no label `linux` with kernel and initrd, \
             found labels: [{}]; use the unchanged stock ISO",
            self.label_names()
        )))
    }
}

/// The new configuration: a header with our labels, then the stock text. In the stock text,
/// settings that would override the header become comments, and `serial`, which must come first,
/// moves up. Our labels also pass `extra_args` to the kernel.
pub(crate) fn render(stock_text: &str, extra_args: &[String]) -> Result<String> {
    let menu = parse(stock_text);
    if let Some(label) = menu.labels.iter().find(|label| is_our_label(&label.name)) {
        return Err(ErrorClass::BadInput.error(format!(
            "the boot menu has a label `{}` already; use the unchanged stock ISO",
            label.name
        )));
    }
    let normal = menu.normal_label()?;

    let serial = stock_text
        .lines()
        .filter(|line| sets_any_of(line, &["serial"]));
    let mut lines: Vec<String> = serial.map(str::to_owned).collect();
    if menu.graphical {
        lines.extend(
            menu.menu_program()
                .map(|program| format!("default {program}")),
        );
    } else {
        lines.push(format!("default {DEFAULT_LABEL}"));
    }

    lines.extend([
        format!("prompt {}", u8::from(!menu.graphical)),
        format!("timeout {TIMEOUT_TENTHS}"),
        format!("ontimeout {DEFAULT_LABEL}"),
        format!("display {NOTICE_FILE}"),
        String::new(),
        format!("label {DEFAULT_LABEL}"),
        format!("linux {BOOT_CHECK_FILE}"),
        String::new(),
    ]);
    for (name, args) in [
        (DIRECT_LABEL, &[UNATTENDED_ARG][..]),
        (REINSTALL_LABEL, &[UNATTENDED_ARG, REINSTALL_ARG]),
    ] {
        lines.extend(label_lines(name, normal, extra_args, args)?);
        lines.push(String::new());
    }

    lines.push(
        "# The vendor's menu. Lines marked `vendor:` were settings of the whole menu.".to_owned(),
    );
    for line in stock_text.lines() {
        if sets_any_of(line, &OVERRIDING_KEYWORDS) {
            lines.push(format!("# vendor: {line}"));
        } else if !sets_any_of(line, &["serial"]) {
            lines.push(line.to_owned());
        }
    }
    Ok(lines.join("\n") + "\n")
}

fn is_our_label(name: &str) -> bool {
    [DEFAULT_LABEL, DIRECT_LABEL, REINSTALL_LABEL]
        .iter()
        .any(|ours| name.eq_ignore_ascii_case(ours))
}

fn sets_any_of(line: &str, keywords: &[&str]) -> bool {
    parse_setting(line).is_some_and(|(keyword, _)| keywords.contains(&keyword.as_str()))
}

/// The text above the prompt: what happens automatically, when, and how to stop it. The text has
/// the same length for every site.
pub(crate) fn boot_notice(stock_text: &str, site: &str, timeout_tenths: u32) -> String {
    format!(
        "\r\nCIAS, site {site:MAX_SITE_NAME$}\r\n\
         In {} seconds this server INSTALLS ITSELF WITHOUT A QUESTION;\r\n\
         if this medium installed it before, its own system starts instead.\r\n\
         Any key stops the clock. Then type: {DEFAULT_LABEL} to go on, {REINSTALL_LABEL} to install\r\n\
         once more (ALL DATA IS LOST), or a label of the vendor's: {}\r\n\r\n",
        timeout_tenths / 10,
        text::line(&parse(stock_text).label_names())
    )
}

fn label_lines(
    name: &str,
    normal: &BootLabel,
    extra_args: &[String],
    own_args: &[&str],
) -> Result<Vec<String>> {
    let mut lines = vec![format!("label {name}")];
    if let Some(kernel) = &normal.kernel {
        lines.push(format!("kernel {kernel}"));
    }
    if let Some(initrd) = &normal.initrd {
        lines.push(format!("initrd {initrd}"));
    }

    let mut args = Vec::from_iter(normal.append.as_deref());
    args.extend(extra_args.iter().map(String::as_str));
    args.extend(own_args);
    let args = args.join(" ");
    require_kernel_line_fits(normal.kernel.as_deref().unwrap_or_default(), &args)?;
    lines.push(format!("append {args}"));
    Ok(lines)
}

/// Refuses a kernel line so long that the kernel would drop its end.
fn require_kernel_line_fits(kernel: &str, args: &str) -> Result<()> {
    // isolinux and GRUB put `BOOT_IMAGE=` in front.
    let length = format!("BOOT_IMAGE={kernel} {args}").len();
    if length <= MAX_KERNEL_LINE {
        return Ok(());
    }
    Err(ErrorClass::BadInput.error(format!(
        "the kernel line has {length} characters with all arguments, wanted at most \
         {MAX_KERNEL_LINE}, or the kernel drops the end and with it {UNATTENDED_ARG}; give fewer with \
         --kernel-arg"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    const STOCK_MENU: &str = "serial 0 115200\nPROMPT 1\ntimeout 50\nDEFAULT linux\ndisplay pve.txt\n\nlabel linux\n  kernel linux26\n  append initrd=initrd.img rw quiet\nlabel debug\n  kernel linux26\n  append initrd=initrd.img rw proxdebug\n";

    #[test]
    fn our_labels_start_the_boot_check_or_the_normal_kernel() {
        let text = render(STOCK_MENU, &[]).unwrap();
        let menu = parse(&text);
        assert_eq!(menu.default.as_deref(), Some("cias"));
        let names: Vec<_> = menu
            .labels
            .iter()
            .map(|label| label.name.as_str())
            .collect();
        assert_eq!(names[..3], ["cias", "cias-direct", "cias-reinstall"]);
        assert_eq!(menu.labels[0].kernel.as_deref(), Some(BOOT_CHECK_FILE));
        assert_eq!(
            menu.labels[1].append.as_deref(),
            Some("initrd=initrd.img rw quiet cias.auto")
        );
        let again = Some("initrd=initrd.img rw quiet cias.auto cias.reinstall");
        assert_eq!(menu.labels[2].append.as_deref(), again);
        assert_eq!(menu.labels[1].initrds(), ["initrd.img"]);
        assert_eq!(menu.labels[3..], parse(STOCK_MENU).labels[..]);
    }

    #[test]
    fn more_arguments_come_before_our_own_words_and_only_in_our_labels() {
        let menu =
            parse(&render(STOCK_MENU, &["console=ttyS1".into(), "nomodeset".into()]).unwrap());
        let labels: Vec<&str> = menu
            .labels
            .iter()
            .filter_map(|label| label.append.as_deref())
            .collect();
        let line = "initrd=initrd.img rw quiet console=ttyS1 nomodeset cias.auto";
        assert_eq!(labels[..2], [line, &format!("{line} cias.reinstall")]);
        assert_eq!(menu.labels[3..], parse(STOCK_MENU).labels[..]);
        assert!(render(STOCK_MENU, &["a".repeat(2000)]).is_err());
    }

    #[test]
    fn the_notice_is_as_long_for_every_site() {
        let lengths = ["", "a", "DLLL-CIAS", "fifteen-letters"]
            .map(|site| boot_notice(STOCK_MENU, site, TIMEOUT_TENTHS).len());
        assert!(
            lengths.iter().all(|length| *length == lengths[0]),
            "{lengths:?}"
        );
    }

    #[test]
    fn serial_stays_first_and_vendor_settings_become_comments() {
        let text = render(STOCK_MENU, &[]).unwrap();
        assert!(text.starts_with("serial 0 115200\n"), "{text}");
        assert!(
            text.contains("# vendor: timeout 50\n") && text.contains("# vendor: DEFAULT linux\n"),
            "{text}"
        );
        assert!(text.ends_with("label linux\n  kernel linux26\n  append initrd=initrd.img rw quiet\nlabel debug\n  kernel linux26\n  append initrd=initrd.img rw proxdebug\n"));
        assert!(
            text.contains("# vendor: display pve.txt\n") && text.contains("\ndisplay cias.txt\n")
        );
    }

    #[test]
    fn the_normal_label_is_the_default_or_linux() {
        let body = "kernel k\nappend initrd=i\n";
        let table = [
            (
                format!("default a\nlabel a\n{body}label linux\n{body}"),
                Some("a"),
            ),
            (
                format!("default hd\nlabel hd\nlocalboot 0x80\nlabel linux\n{body}"),
                Some("linux"),
            ),
            (
                format!("default vesamenu.c32\nlabel linux\n{body}"),
                Some("linux"),
            ),
            ("label linux\nkernel k\n".to_owned(), None),
            (format!("label other\n{body}"), None),
            (String::new(), None),
        ];
        for (text, wanted) in table {
            let menu = parse(&text);
            assert_eq!(
                menu.normal_label().ok().map(|label| label.name.as_str()),
                wanted,
                "{text}"
            );
        }
    }

    #[test]
    fn global_arguments_count_unless_a_dash_clears_them() {
        let menu = parse("append initrd=g\nlabel a\nkernel k\nlabel b\nkernel k\nappend -\n");
        assert_eq!(menu.labels[0].initrds(), ["g"]);
        assert_eq!(menu.labels[1].initrds(), [""; 0]);
    }

    #[test]
    fn a_menu_program_stays_and_times_out_into_our_label() {
        let text = render(
            "default vesamenu.c32\nlabel linux\nkernel k\nappend initrd=i\n",
            &[],
        )
        .unwrap();
        assert!(
            text.starts_with("default vesamenu.c32\nprompt 0\ntimeout 30\nontimeout cias\n"),
            "{text}"
        );
        assert!(boot_notice(STOCK_MENU, "site X", TIMEOUT_TENTHS).contains("linux, debug"));
    }

    #[test]
    fn an_image_that_is_ours_already_is_refused() {
        let ours = render(STOCK_MENU, &[]).unwrap();
        assert!(render(&ours, &[]).is_err());
    }

    #[test]
    fn a_line_may_be_as_long_as_the_kernel_keeps() {
        let space = MAX_KERNEL_LINE - "BOOT_IMAGE=linux26 ".len();
        assert!(require_kernel_line_fits("linux26", &"a".repeat(space)).is_ok());
        let error = require_kernel_line_fits("linux26", &"a".repeat(space + 1))
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("has 2048 characters") && error.contains("--kernel-arg"),
            "{error}"
        );
    }
}
