//! Filters, sorts and pages the lists of the API.

use std::collections::BTreeMap;

use axum::http::Uri;
use serde::Serialize;

use super::parameters::Parameters;
use super::reply::Refusal;

const DEFAULT_LIMIT: usize = 50;
/// Maximum number of rows in one response.
const MAX_LIMIT: usize = 1000;

/// The value by which a row is sorted.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    Number(Option<u64>),
    Count(usize),
    Text(String),
}

/// A text that sorts as people sort `name`: `node-2` comes before `node-10`.
pub(super) fn natural(name: &str) -> String {
    let mut key = String::with_capacity(name.len() + 8);
    let mut rest = name;
    while let Some(start) = rest.find(|c: char| c.is_ascii_digit()) {
        let after = rest[start..].trim_start_matches(|c: char| c.is_ascii_digit());
        let number = rest[start..rest.len() - after.len()].trim_start_matches('0');
        let length = char::from(u8::try_from(number.len()).unwrap_or(u8::MAX));
        key.extend([&rest[..start], "0", length.encode_utf8(&mut [0; 2]), number]);
        rest = after;
    }
    key + rest
}

/// A value of the parameter `sort`, and the key that it selects.
pub(super) type Column<T> = (&'static str, fn(&T) -> Key);

/// An item of a list. Its source yields it in the order of names, which also breaks ties.
pub(super) trait Row: Serialize + Sized + 'static {
    /// The orders besides `name`.
    const COLUMNS: &[Column<Self>];

    /// The text that `filter` searches.
    fn name(&self) -> String;

    fn has_problem(&self) -> bool;
}

/// A part of a list.
#[derive(Debug, Serialize)]
pub(super) struct Page<T> {
    /// The number of rows that match, on all pages.
    total: usize,
    offset: usize,
    pub(super) items: Vec<T>,
}

/// The part of a list that a request asks for.
pub(super) struct Selection<T> {
    /// In lower case.
    filter: String,
    only_problems: bool,
    key: Option<fn(&T) -> Key>,
    is_descending: bool,
    offset: usize,
    limit: usize,
}

impl<T: Row> Selection<T> {
    /// Reads the parameters that all lists take. The route's `own` ones are allowed too.
    pub(super) fn parse(uri: &Uri, own: &[&str]) -> Result<(Self, Parameters), Refusal> {
        let common = ["filter", "problems", "sort", "order", "offset", "limit"];
        let parameters = Parameters::strict(uri, &[own, &common].concat())?;
        let mut orders = vec!["name"];
        orders.extend(T::COLUMNS.iter().map(|(name, _)| *name));
        let sort = parameters.one_of("sort", &orders)?;
        let column = T::COLUMNS.iter().find(|(name, _)| Some(*name) == sort);
        let limit = parameters.optional("limit")?.unwrap_or(DEFAULT_LIMIT);
        if limit > MAX_LIMIT {
            let text = format!("parameter limit={limit}: the maximum is {MAX_LIMIT}");
            return Err(Refusal::bad(text));
        }
        let filter = parameters.get("filter").unwrap_or_default();
        let this = Self {
            filter: filter.trim().to_lowercase(),
            only_problems: parameters.optional("problems")?.unwrap_or(false),
            key: column.map(|(_, key)| *key),
            is_descending: parameters.one_of("order", &["asc", "desc"])? == Some("desc"),
            offset: parameters.optional("offset")?.unwrap_or(0),
            limit,
        };
        Ok((this, parameters))
    }

    /// Selects from `rows`. It reads them twice, so that it holds only their keys and one page.
    pub(super) fn page<I: Iterator<Item = T>>(&self, rows: impl Fn() -> I) -> Page<T> {
        let key = |index, row: &T| self.key.map_or(Key::Count(index), |key| key(row));
        let matching = rows().enumerate().filter(|(_, row)| self.matches(row));
        let mut keys: Vec<_> = matching.map(|(i, row)| (key(i, &row), i)).collect();
        if self.is_descending {
            keys.sort_by(|a, b| b.0.cmp(&a.0));
        } else {
            keys.sort();
        }
        let shown = keys.iter().skip(self.offset).take(self.limit);
        let ranks: BTreeMap<usize, usize> = shown.map(|(_, index)| *index).zip(0..).collect();
        let ranked = |(index, row)| Some((*ranks.get(&index)?, row));
        let items = rows().enumerate().filter_map(ranked).take(ranks.len());
        Page {
            total: keys.len(),
            offset: self.offset,
            items: items.collect::<BTreeMap<_, _>>().into_values().collect(),
        }
    }

    fn matches(&self, row: &T) -> bool {
        (!self.only_problems || row.has_problem())
            && (self.filter.is_empty() || row.name().to_lowercase().contains(&self.filter))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Row for u64 {
        const COLUMNS: &[Column<Self>] = &[("last_digit", |n| Key::Number(Some(n % 10)))];

        fn name(&self) -> String {
            format!("Row-{self}")
        }

        fn has_problem(&self) -> bool {
            self.is_multiple_of(1000)
        }
    }

    fn select(query: &str) -> Result<(usize, Vec<u64>), String> {
        let uri = format!("/rows?{query}").parse().unwrap();
        let (selection, _) = Selection::parse(&uri, &[]).map_err(|refusal| refusal.text)?;
        let page = selection.page(|| 0..10_000_u64);
        Ok((page.total, page.items))
    }

    #[test]
    fn a_long_list_is_filtered_and_sorted_before_it_is_paged() {
        for (query, total, items) in [
            ("", 10_000, (0..50).collect()),
            ("offset=9998", 10_000, vec![9998, 9999]),
            ("offset=20000", 10_000, vec![]),
            ("order=desc&limit=2", 10_000, vec![9999, 9998]),
            ("filter=rOW%2D999&limit=2", 11, vec![999, 9990]),
            ("problems=true&offset=8", 10, vec![8000, 9000]),
            ("sort=last_digit&offset=999&limit=2", 10_000, vec![9990, 1]),
            ("sort=last_digit&order=desc&limit=2", 10_000, vec![9, 19]),
        ] {
            assert_eq!(select(query), Ok((total, items)), "{query}");
        }
    }

    #[test]
    fn numbers_in_names_sort_by_value() {
        let names = "9 10 a a-0 a-2 a-2-9 a-2-10 a-03 a-10 a-99999999999999999999999 a-b é1";
        let keys: Vec<_> = names.split(' ').map(natural).collect();
        assert!(keys.is_sorted_by(|a, b| a < b), "{keys:?}");
    }

    #[test]
    fn a_bad_parameter_is_named() {
        for (query, expected) in [
            ("sort=size", "\"size\": expected one of name, last_digit"),
            ("limit=1001", "the maximum is 1000"),
            ("offset=-1", "offset=\"-1\""),
            ("filtre=a", "unknown parameter \"filtre\""),
            ("limit=1&limit=2", "limit is repeated"),
            ("filter", "filter has no value"),
        ] {
            let text = select(query).unwrap_err();
            assert!(text.contains(expected), "{text}");
        }
    }
}
