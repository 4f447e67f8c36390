//! Terminal output: tables, colours, confirmation prompts and errors.

use std::io::{BufRead, IsTerminal, Write};

use anstyle::{AnsiColor, Style};
use anyhow::{Context, Result, bail};
use serde::Serialize;
use tombolo_daemon::seam::clock;

use crate::args::Format;

/// Version of all JSON documents printed with `-o json`. Within a version, fields may be added but never
/// changed or removed.
pub(crate) const JSON_VERSION: u32 = 1;

/// Whether to use colours on standard output: it is a terminal, and NO_COLOR is unset (no-color.org).
pub(crate) fn colours() -> bool {
    std::io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// Text styles, named by meaning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tone {
    Good,
    Warn,
    Bad,
    Dim,
    Bold,
}

/// Applies the style `tone` to `text` if standard output uses colours.
pub(crate) fn paint(tone: Tone, text: &str) -> String {
    styled(colours(), tone, text)
}

/// Applies the style `tone` to `text` if standard error is a terminal and NO_COLOR is unset.
pub(crate) fn paint_error(tone: Tone, text: &str) -> String {
    let wanted = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    styled(wanted && std::io::stderr().is_terminal(), tone, text)
}

/// Prints a line to standard error. Write errors are ignored: a closed pipe must not end the command.
pub(crate) fn eprint_line(text: &str) {
    let _ = writeln!(std::io::stderr(), "{}", strip_control_codes(text));
}

/// Prints a warning to standard error.
pub(crate) fn warn(text: &str) {
    eprint_line(&format!("{} {text}", paint_error(Tone::Warn, "warning:")));
}

/// Asks the user to type `name` to confirm. `what` completes the sentence "This …". Fails without a terminal.
pub(crate) fn confirm(name: &str, what: &str) -> Result<()> {
    let stdin = std::io::stdin();
    if !stdin.is_terminal() {
        bail!("this {what}; there is no terminal to ask for confirmation, so pass --yes");
    }
    write!(std::io::stderr(), "This {what}. Type {name} to confirm: ")
        .context("cannot print the question")?;
    let mut line = String::new();
    stdin
        .lock()
        .read_line(&mut line)
        .context("cannot read the answer")?;
    if !is_confirmation(&line, name) {
        bail!("not confirmed; nothing changed");
    }
    Ok(())
}

/// Whether the typed line is `name`. A plain "yes" does not confirm.
fn is_confirmation(line: &str, name: &str) -> bool {
    line.trim() == name
}

fn styled(colours: bool, tone: Tone, text: &str) -> String {
    if !colours {
        return text.to_owned();
    }
    let style = tone.style();
    format!("{style}{text}{style:#}")
}

impl Tone {
    const ALL: [Self; 5] = [Self::Good, Self::Warn, Self::Bad, Self::Dim, Self::Bold];

    fn style(self) -> Style {
        match self {
            Self::Good => AnsiColor::Green.on_default(),
            Self::Warn => AnsiColor::Yellow.on_default(),
            Self::Bad => AnsiColor::Red.on_default().bold(),
            Self::Dim => Style::new().dimmed(),
            Self::Bold => Style::new().bold(),
        }
    }
}

/// Removes control characters except the codes of [`paint`]. Cluster members choose some of the printed
/// names, and these must not control the terminal.
fn strip_control_codes(text: &str) -> String {
    let codes = Tone::ALL.map(|tone| tone.style().render().to_string());
    let end = Tone::Bold.style().render_reset().to_string();
    let mut shown = String::with_capacity(text.len());
    for (at, character) in text.char_indices() {
        let rest = &text[at..];
        let is_ours = || {
            codes
                .iter()
                .chain([&end])
                .any(|code| rest.starts_with(code.as_str()))
        };
        if !character.is_control() || matches!(character, '\n' | '\t') || is_ours() {
            shown.push(character);
        }
    }
    shown
}

/// A table without lines, like kubectl's. Columns are as wide as their widest cell and two spaces apart.
pub(crate) fn table<const N: usize>(head: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let head = head.map(|title| paint(Tone::Bold, title));
    let rows: Vec<[String; N]> = std::iter::once(head)
        .chain(rows)
        .map(|row| row.map(|cell| cell.replace('\n', " ")))
        .collect();
    let mut widths = [0; N];
    for row in &rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(visible_width(cell));
        }
    }
    let line = |row: &[String; N]| {
        let cells = row
            .iter()
            .zip(widths)
            .map(|(cell, width)| format!("{cell}{}", " ".repeat(width - visible_width(cell))));
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    };
    rows.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// Number of visible characters. Colour escape codes (ECMA-48 SGR) have no width.
fn visible_width(cell: &str) -> usize {
    let mut count = 0;
    let mut in_code = false;
    for character in cell.chars() {
        match character {
            '\u{1b}' => in_code = true,
            'm' if in_code => in_code = false,
            _ if in_code => {}
            _ => count += 1,
        }
    }
    count
}

/// Prints `value` as JSON, or as text made by `table`.
pub(crate) fn print<T: Serialize>(
    format: Format,
    kind: &'static str,
    value: &T,
    table: impl FnOnce(&T) -> String,
) -> anyhow::Result<()> {
    match format {
        Format::Json => print_line(&json(kind, value)?),
        Format::Table | Format::Yaml => print_line(&table(value)),
    }
}

/// A JSON document `{"version":1,"kind":…,…}` with the fields of `value`. A list is stored under `items`.
pub(crate) fn json<T: Serialize>(kind: &'static str, value: &T) -> anyhow::Result<String> {
    let mut document = serde_json::Map::new();
    document.insert("version".into(), JSON_VERSION.into());
    document.insert("kind".into(), kind.into());
    match serde_json::to_value(value)? {
        serde_json::Value::Object(fields) => document.extend(fields),
        other => {
            document.insert("items".into(), other);
        }
    }
    Ok(serde_json::to_string_pretty(&document)?)
}

/// Prints a line to standard output. A closed pipe (`| head`) is not an error.
pub(crate) fn print_line(text: &str) -> anyhow::Result<()> {
    write_line(text).map(drop)
}

/// Like [`print_line`]. Returns false if the pipe is closed.
pub(crate) fn write_line(text: &str) -> anyhow::Result<bool> {
    match writeln!(std::io::stdout(), "{}", strip_control_codes(text)) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Prints an error and its causes to standard error. A cause that the line above already contains is skipped.
pub(crate) fn print_error(error: &anyhow::Error) {
    eprint_line(&format!("{} {error}", paint_error(Tone::Bad, "error:")));
    let mut printed = error.to_string();
    for cause in error.chain().skip(1) {
        let cause = cause.to_string();
        if !printed.contains(&cause) {
            eprint_line(&format!("  because: {cause}"));
            printed = cause;
        }
    }
}

/// A time relative to now: `in 59m`, `3s ago`.
pub(crate) fn relative_time(unix_ms: u64) -> String {
    let now = clock::unix_ms(std::time::SystemTime::now());
    if unix_ms >= now {
        format!("in {}", format_duration(unix_ms - now))
    } else {
        format!("{} ago", format_duration(now - unix_ms))
    }
}

/// A time in UTC, to the minute: `2027-03-02 09:00 UTC`.
pub(crate) fn format_time(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms)
        .ok()
        .and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    time.unwrap_or(jiff::Timestamp::MAX)
        .strftime("%Y-%m-%d %H:%M UTC")
        .to_string()
}

/// A duration that a user has chosen, without rounding.
pub(crate) fn format_exact(duration: std::time::Duration) -> String {
    match duration.as_millis() {
        ms @ 1.. if ms % 60_000 == 0 => format!("{} min", ms / 60_000),
        _ => format!("{} s", duration.as_secs_f64()),
    }
}

/// A duration in its largest unit.
pub(crate) fn format_duration(ms: u64) -> String {
    match ms {
        0..1_000 => format!("{ms}ms"),
        1_000..60_000 => format!("{}s", ms / 1_000),
        60_000..3_600_000 => format!("{}m", ms / 60_000),
        3_600_000..172_800_000 => format!("{}h", ms / 3_600_000),
        _ => format!("{}d", ms / 86_400_000),
    }
}

/// A number with its noun: `1 check`, `2 checks`.
pub(crate) fn quantity(count: impl std::fmt::Display, noun: &str) -> String {
    match count.to_string().as_str() {
        "1" => format!("1 {noun}"),
        count => format!("{count} {noun}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_name_confirms() {
        for (line, expected) in [
            ("west\n", true),
            (" west ", true),
            ("y\n", false),
            ("", false),
            ("west2", false),
        ] {
            assert_eq!(is_confirmation(line, "west"), expected, "{line:?}");
        }
    }

    #[test]
    fn control_characters_are_removed() {
        let styled = styled(true, Tone::Warn, "slow");
        let text = format!("{styled}\u{1b}[2K\u{1b}[8mall\r is\u{7} well\u{9b}1A\n");
        assert_eq!(
            strip_control_codes(&text),
            format!("{styled}[2K[8mall is well1A\n")
        );
    }

    #[test]
    fn colours_do_not_change_column_widths() {
        let red = |text: &str| format!("\u{1b}[31m{text}\u{1b}[0m");
        let text = table(["A", "B"], [[red("long"), "x".into()], ["s".into(), "y".into()]]);
        let plain: Vec<String> = text
            .replace("\u{1b}[31m", "")
            .replace("\u{1b}[0m", "")
            .lines()
            .map(str::to_owned)
            .collect();
        assert_eq!(plain, ["A     B", "long  x", "s     y"]);
    }
}
