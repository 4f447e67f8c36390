//! Checks that the security tests which the manual names exist, and that its limits equal those in the code.

use std::collections::BTreeSet;
use std::fs;

use tombolo_test_support::repository;

const TESTS_PAGE: &str = "tests/security.md";

/// The pages of limits, each with the last heading of its tables. The first page names its constants in comments.
const LIMITS_PAGES: [(&str, &str); 2] = [
    ("docs/reference/limits.md", "at most"),
    ("docs/internals/limits.md", "constant"),
];

fn read_page(path: &str) -> String {
    fs::read_to_string(repository().join(path)).expect("the page is readable")
}

/// All pairs `` `name` (`path`) `` in a text.
fn named(page: &str) -> BTreeSet<(String, String)> {
    let mut parts = page.split('`');
    let mut found = BTreeSet::new();
    // Text and code alternate.
    let mut name = None;
    let mut between = parts.next().unwrap_or_default();
    while let Some(code) = parts.next() {
        if let (Some(name), " (") = (name, between)
            && code.ends_with(".rs")
        {
            found.insert((String::from(name), String::from(code)));
        }
        name = Some(code);
        between = parts.next().unwrap_or_default();
    }
    found
}

/// The rows of all tables whose last column has the heading `last`.
fn rows<'p>(page: &'p str, last: &str) -> Vec<Vec<&'p str>> {
    let head = format!("| {last} |");
    let mut inside = false;
    let mut found = Vec::new();
    for line in page.lines() {
        inside = line.starts_with('|') && (inside || line.ends_with(&head));
        if inside && !line.ends_with(&head) && !line.starts_with("|---") {
            found.push(line.trim_matches('|').split('|').map(str::trim).collect());
        }
    }
    found
}

/// Parses a limit such as "4,096", "64 KiB" or "8 MiB". Times are in milliseconds.
fn parse_limit(text: &str) -> Option<u64> {
    let (number, unit) = text.split_once(' ').unwrap_or((text, ""));
    let factor = match unit {
        "" | "ms" => 1,
        "s" => 1_000,
        "KiB" => 1 << 10,
        "MiB" => 1 << 20,
        _ => return None,
    };
    number
        .replace(',', "")
        .parse::<u64>()
        .ok()
        .map(|number| number * factor)
}

/// The value of a constant in `source`. Times are in milliseconds. Supports numbers, other constants of the file, `*`, `/`
/// and `<<`, from left to right.
fn constant(source: &str, name: &str) -> Option<u64> {
    let declaration = format!("const {name}: ");
    let declared = source.split(&declaration).nth(1)?;
    let expression = declared.split_once(" = ")?.1.split_once(';')?.0;
    value(source, expression)
}

fn value(source: &str, expression: &str) -> Option<u64> {
    for (time, milliseconds) in [("Duration::from_secs(", 1_000), ("Duration::from_millis(", 1)] {
        if let Some(inner) = expression.strip_prefix(time) {
            return value(source, inner.strip_suffix(')')?).map(|number| number * milliseconds);
        }
    }
    let expression = expression.replace(" as usize", "").replace(" as u32", "");
    let mut words = expression.split_whitespace();
    let mut operand = || {
        let word = words.next()?;
        let number = word
            .replace('_', "")
            .parse()
            .ok()
            .or_else(|| constant(source, word));
        Some((number, words.next()))
    };
    let (mut sum, mut operator) = operand()?;
    while let Some(sign) = operator {
        let (right, next) = operand()?;
        sum = Some(match (sum?, sign, right?) {
            (left, "*", right) => left * right,
            (left, "/", right) => left / right,
            (left, "<<", right) => left << right,
            _ => return None,
        });
        operator = next;
    }
    sum
}

/// Whether `source` contains a test with this name: a test function, or a case in a table.
fn has_test(source: &str, name: &str) -> bool {
    let function = format!("fn {name}(");
    let Some(at) = source.find(&function) else {
        return false;
    };
    let before = source[..at].trim_end_matches("async ").trim_end();
    let mut attributes = before
        .lines()
        .rev()
        .map(str::trim)
        .take_while(|line| line.starts_with("#["));
    let is_case = source
        .lines()
        .any(|line| line.trim() == format!("{name},") || line.contains(&format!("!({name});")));
    is_case || attributes.any(|line| line.starts_with("#[test") || line.starts_with("#[tokio::test"))
}

#[test]
fn all_named_tests_exist() {
    let root = repository();
    let tests: String = rows(&read_page(TESTS_PAGE), "shown by")
        .into_iter()
        .flatten()
        .collect();
    let named = named(&tests);
    assert!(
        named.len() > 40,
        "only {} tests were found in the page",
        named.len()
    );
    let missing: Vec<_> = named
        .iter()
        .filter(|(name, path)| {
            !fs::read_to_string(root.join(path)).is_ok_and(|source| has_test(&source, name))
        })
        .collect();
    assert!(missing.is_empty(), "these tests do not exist: {missing:#?}");
}

#[test]
fn every_refusal_names_a_test() {
    let page = read_page(TESTS_PAGE);
    let rows = rows(&page, "shown by");
    assert!(rows.len() > 40, "only {} refusals were found", rows.len());
    for row in rows {
        assert!(
            row.last().is_some_and(|tests| !named(tests).is_empty()),
            "this refusal names no test: {row:?}"
        );
    }
}

#[test]
fn limits_equal_their_constants() {
    for (path, last) in LIMITS_PAGES {
        let page = read_page(path);
        let rows = rows(&page, last);
        assert!(rows.len() > 40, "only {} limits were found in {path}", rows.len());

        let wrong: Vec<_> = rows.iter().filter(|row| !equals_its_constant(row)).collect();
        assert!(
            wrong.is_empty(),
            "these limits of {path} differ from the code: {wrong:#?}"
        );
    }
}

fn equals_its_constant(row: &[&str]) -> bool {
    let Some((name, path)) = named(&row.join(" ")).pop_first() else {
        return false;
    };
    let source = fs::read_to_string(repository().join(path)).unwrap_or_default();

    constant(&source, &name)
        .is_some_and(|known| row.get(1).and_then(|bound| parse_limit(bound)) == Some(known))
}

#[test]
fn constants_are_parsed() {
    let source = "const A: usize = 4_096;\npub const B: usize = A / 4;\nconst C: Duration = Duration::from_secs(2 * 60);\n\
                  const D: usize = B as usize / 2 / 2;\nconst E: usize = 40 << 20;\nconst F: u32 = unknown();\n";
    let table = [
        ("A", Some("4,096")),
        ("B", Some("1,024")),
        ("C", Some("120 s")),
        ("D", Some("256")),
        ("E", Some("40 MiB")),
        ("F", None),
        ("G", None),
    ];
    for (name, bound) in table {
        assert_eq!(constant(source, name), bound.and_then(parse_limit), "{name}");
    }
}

#[test]
fn tests_are_recognised_by_attribute_or_table() {
    let source = "#[test]\nfn one() {}\nfn two() {}\nboth!(three);\ntable!(\n    four,\n);\nasync fn three(x: u8) {}\nasync fn four() {}\n#[tokio::test(flavor = \"x\")]\nasync fn five() {}\n\
                  #[test]\n#[expect(x)]\nfn seven() {}\n#[expect(x)]\nfn eight() {}\n";
    for (name, is_test) in [
        ("one", true),
        ("two", false),
        ("three", true),
        ("four", true),
        ("five", true),
        ("six", false),
        ("seven", true),
        ("eight", false),
    ] {
        assert_eq!(has_test(source, name), is_test, "{name}");
    }
    let page = "| a `b` | `one` (`x/y.rs`), `two` (`z.rs`) | `c.rs` |";
    let expected = [("one", "x/y.rs"), ("two", "z.rs")].map(|(a, b)| (a.to_owned(), b.to_owned()));
    assert_eq!(named(page), expected.into());
}
