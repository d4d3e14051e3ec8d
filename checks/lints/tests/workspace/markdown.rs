//! Splits a Markdown page into the parts that the tests of the documentation check.

use std::collections::BTreeSet;

/// The code, links and headings of a page.
#[derive(Debug, Default)]
pub struct Page {
    /// The path from the root of the repository.
    pub path: String,
    /// The code in backticks, outside of code blocks.
    pub spans: Vec<Span>,
    /// The lines of the code blocks.
    pub block_lines: Vec<String>,
    /// The targets of the links.
    pub links: Vec<String>,
    /// The anchors of the headings.
    pub anchors: BTreeSet<String>,
}

/// Code in backticks.
#[derive(Debug)]
pub struct Span {
    pub code: String,
    /// The text between the previous span of the paragraph and this one.
    pub text_before: String,
}

impl Page {
    pub fn parse(path: &str, text: &str) -> Page {
        let mut page = Page { path: path.to_owned(), ..Page::default() };

        let mut prose = String::new();
        let mut is_in_block = false;
        for line in text.lines() {
            if line.trim_start().starts_with("```") {
                is_in_block = !is_in_block;
            } else if is_in_block {
                page.block_lines.push(line.to_owned());
            } else {
                page.anchors.extend(line.strip_prefix('#').map(anchor));
                prose.push_str(line);
                prose.push('\n');
            }
        }

        // A span can continue on the next line, but not in the next paragraph.
        for paragraph in prose.split("\n\n") {
            let parts: Vec<&str> = paragraph.split('`').collect();
            for &[text, code] in parts.as_chunks().0 {
                page.spans.push(Span { code: code.to_owned(), text_before: text.to_owned() });
            }
            for text in parts.iter().step_by(2) {
                let targets = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
                page.links.extend(targets.map(str::to_owned));
            }
        }
        page
    }
}

/// The anchor that GitHub and mdBook give a heading.
fn anchor(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    title.chars().filter(|it| it.is_alphanumeric() || matches!(it, '-' | '_')).collect()
}

#[test]
fn spans_blocks_links_and_headings_are_distinguished() {
    let text = "## A `b`, c\n\n[`one`](two#three) and `x[0](y)`\n```sh\n# `four`\n```\n";
    let page = Page::parse("page", text);

    let spans: Vec<&str> = page.spans.iter().map(|span| span.code.as_str()).collect();
    assert_eq!(spans, ["b", "one", "x[0](y)"]);
    assert_eq!(page.block_lines, ["# `four`"]);
    assert_eq!(page.links, ["two#three"]);
    assert_eq!(page.anchors, BTreeSet::from(["a-b-c".to_owned()]));
}
