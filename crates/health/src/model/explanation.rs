//! The explanation of a finding, and the macro that declares each cause with its explanation.

use serde::Serialize;

/// What the findings of one cause mean, and what to do about them. The texts are plain sentences with
/// commands and names in backticks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Explanation {
    /// The code of the cause, such as `node_down`.
    pub finding: &'static str,
    /// What is wrong, in a sentence or two.
    pub summary: String,
    /// Further paragraphs about the meaning.
    pub details: Vec<String>,
    /// What to do. Each item is a step, or the advice for one case.
    pub advice: &'static [&'static str],
    /// A page of the manual with more on the subject, as a path that begins with `docs/`.
    pub manual: Option<&'static str>,
}

impl Explanation {
    /// Builds an explanation from the lines of a cause's doc comment.
    pub(super) fn new(
        finding: &'static str,
        lines: &[&str],
        advice: &'static [&'static str],
        manual: Option<&'static str>,
    ) -> Self {
        let paragraphs = lines.split(|line| line.is_empty());
        // Each line of a doc comment begins with a space.
        let mut paragraphs = paragraphs.map(|lines| lines.concat().trim_start().to_owned());
        Self {
            finding,
            summary: paragraphs.next().unwrap_or_default(),
            details: paragraphs.collect(),
            advice,
            manual,
        }
    }
}

/// Declares `Cause`, with one row for each variant:
///
/// ```text
/// /// The summary.
/// ///
/// /// Any number of further paragraphs.
/// DiskFull = "disk_full", ["The first piece of advice.", "The second."], see "operate/limits.md";
/// ```
macro_rules! causes {
    ($(
        $(#[doc = $line:literal])+
        $variant:ident $(($number:literal))? = $code:literal, [$($advice:literal),+ $(,)?]
        $(, see $page:literal)?;
    )*) => {
        /// The kind of a finding. The codes are stable. Among findings of one severity, an earlier
        /// variant is listed first, because it can explain a later one.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[non_exhaustive]
        pub enum Cause {
            $($(#[doc = $line])+ #[serde(rename = $code)] $variant $(= $number)?,)*
            /// A cause that only a newer build knows.
            #[serde(other, rename = "other")]
            // A release has this number, so the later causes skip it.
            Other = 35,
        }

        impl Cause {
            /// Every cause but [`Self::Other`].
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// The code in JSON and in metric labels.
            pub const fn code(self) -> &'static str {
                match self {
                    $(Self::$variant => $code,)*
                    Self::Other => "other",
                }
            }

            /// The cause with this code, or else [`Self::Other`].
            pub fn of(code: &str) -> Self {
                match code {
                    $($code => Self::$variant,)*
                    _ => Self::Other,
                }
            }

            /// What a finding with this cause means, and what to do about it.
            pub fn explanation(self) -> Explanation {
                let (lines, advice, manual): (&[&str], &[&str], _) = match self {
                    $(Self::$variant => (
                        &[$($line),+],
                        &[$($advice),+],
                        None $(.or(Some(concat!("docs/", $page))))?,
                    ),)*
                    Self::Other => (
                        &["A node reports a finding that only a newer build knows."],
                        &["Run `rivven-node status` with the build of the newest node."],
                        None,
                    ),
                };
                Explanation::new(self.code(), lines, advice, manual)
            }
        }
    };
}

pub(super) use causes;
