//! Reads a catalog of metrics: the source of their help texts and of the manual's tables.

use metrics::{describe_counter, describe_gauge, describe_histogram};

/// A text in which each metric has a paragraph. The first line has its type, its name and its
/// labels, and the other lines describe it. Comments and `[headings]` are paragraphs of their own.
#[derive(Clone, Copy, Debug)]
pub struct MetricCatalog(pub &'static str);

struct Entry {
    kind: &'static str,
    name: &'static str,
    lines: &'static str,
}

impl MetricCatalog {
    /// Gives every description to the installed recorder.
    pub fn describe(self) {
        for entry in self.entries() {
            let help = entry.help();
            match entry.kind {
                "counter" => describe_counter!(entry.name, help),
                "gauge" => describe_gauge!(entry.name, help),
                _ => describe_histogram!(entry.name, help),
            }
        }
    }

    /// The description of one metric.
    pub fn help(self, name: &str) -> Option<String> {
        self.entries().find(|entry| entry.name == name).map(|entry| entry.help())
    }

    fn entries(self) -> impl Iterator<Item = Entry> {
        self.0.split("\n\n").filter(|it| !it.starts_with(['#', '['])).filter_map(Entry::parse)
    }
}

impl Entry {
    fn parse(paragraph: &'static str) -> Option<Self> {
        let (head, lines) = paragraph.split_once('\n')?;
        let mut words = head.split(' ');
        Some(Self { kind: words.next()?, name: words.next()?, lines })
    }

    fn help(&self) -> String {
        self.lines.split_whitespace().collect::<Vec<_>>().join(" ")
    }
}
