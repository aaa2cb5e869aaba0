//! The query parameters of listings: name filters, sorting, pages and columns.

use std::cmp::Ordering;

use axum::http::HeaderValue;
use axum::response::Response;
use lockgate_catalog::amqp::Pattern;
use lockgate_wire::name::shown;
use serde_json::{Value, json};

use super::call::{Call, ok};
use crate::error::{ApiError, Result, bounded, too_many};

const DEFAULT_PAGE_SIZE: u32 = 100;
const MAX_PAGE_SIZE: u32 = 500;
const MAX_COLUMNS: usize = 100;

pub(super) struct Listing<'a> {
    call: &'a Call,
    pub(super) rows: Vec<Value>,
    /// The page's number, from 1, and its size.
    page: Option<(usize, usize)>,
    total_count: usize,
    filtered_count: usize,
}

impl<'a> Listing<'a> {
    /// Keeps the rows whose names match. As in RabbitMQ, the filter ignores case, and applies only with `page`.
    pub(super) fn filter(call: &'a Call, mut rows: Vec<Value>) -> Result<Self> {
        let size = positive(call, "page_size", MAX_PAGE_SIZE)?.unwrap_or(DEFAULT_PAGE_SIZE);
        let page = positive(call, "page", u32::MAX)?.map(|number| (number as usize, size as usize));
        let total_count = rows.len();
        match call.parameter("name").filter(|_| page.is_some()) {
            Some(name) if call.flag("use_regex")? => {
                // The second attempt's error quotes the caller's own text.
                let pattern = Pattern::new(&format!("(?i){name}")).or_else(|_| Pattern::new(name))?;
                rows.retain(|row| row["name"].as_str().is_some_and(|name| pattern.is_match(name)));
            }
            Some(name) => {
                let part = name.to_lowercase();
                rows.retain(|row| row["name"].as_str().is_some_and(|name| name.to_lowercase().contains(&part)));
            }
            None => {}
        }
        Ok(Self { call, page, total_count, filtered_count: rows.len(), rows })
    }

    /// Sorts the rows, and keeps those of the page.
    pub(super) fn select_page(&mut self) -> Result<()> {
        let keys = [self.call.parameter("sort").unwrap_or("vhost"), "vhost", "name"];
        self.rows.sort_by(|one, other| {
            keys.iter()
                .map(|key| compare(field(one, key), field(other, key)))
                .find(|order| order.is_ne())
                .unwrap_or(Ordering::Equal)
        });
        if self.call.flag("sort_reverse")? {
            self.rows.reverse();
        }
        let Some((number, size)) = self.page else { return Ok(()) };
        let (start, count) = ((number - 1).saturating_mul(size), self.rows.len());
        if start > count {
            return Err(ApiError::invalid(format!(
                "Page out of range, page: {number} page size: {size}, len: {count}"
            )));
        }
        self.rows.drain(..start);
        self.rows.truncate(size);
        Ok(())
    }

    pub(super) fn respond(self) -> Result<Response> {
        let columns = columns(self.call)?;
        let item_count = self.rows.len();
        let items: Value = self.rows.into_iter().map(|row| project(row, &columns)).collect();
        let Some((page, size)) = self.page else { return Ok(ok(items)) };
        Ok(ok(json!({
            "items": items, "item_count": item_count, "page": page, "page_size": size, "total_count": self.total_count,
            "filtered_count": self.filtered_count, "page_count": self.filtered_count.div_ceil(size),
        })))
    }
}

pub(super) fn list(call: &Call, rows: Vec<Value>) -> Result<Response> {
    let mut listing = Listing::filter(call, rows)?;
    listing.select_page()?;
    listing.respond()
}

/// RabbitMQ's lists cannot say that rows are missing, so a header does.
pub(super) fn list_partial(call: &Call, rows: Vec<Value>, is_partial: bool) -> Result<Response> {
    let mut response = list(call, rows)?;
    if is_partial {
        response.headers_mut().insert("lockgate-partial", HeaderValue::from_static("true"));
    }
    Ok(response)
}

pub(super) fn single(call: &Call, row: Value) -> Result<Response> {
    Ok(ok(project(row, &columns(call)?)))
}

fn positive(call: &Call, name: &str, max: u32) -> Result<Option<u32>> {
    let Some(text) = call.parameter(name) else { return Ok(None) };
    let number =
        text.parse().map_err(|_| ApiError::invalid(format!("{name} is `{}`; allowed: 1 to {max}", shown(text))))?;
    bounded(name, number, 1..=max).map(Some)
}

fn columns(call: &Call) -> Result<Vec<&str>> {
    let columns: Vec<&str> = call.parameter("columns").into_iter().flat_map(|list| list.split(',')).collect();
    if columns.len() > MAX_COLUMNS { Err(too_many("columns", columns.len(), MAX_COLUMNS)) } else { Ok(columns) }
}

/// Follows a path such as `message_stats.publish_details.rate`.
fn field<'v>(row: &'v Value, path: &str) -> Option<&'v Value> {
    path.split('.').try_fold(row, |value, name| value.get(name))
}

fn project(row: Value, columns: &[&str]) -> Value {
    if columns.is_empty() {
        return row;
    }
    let mut kept = json!({});
    for column in columns {
        if let Some(value) = field(&row, column) {
            *column.split('.').fold(&mut kept, |parent, name| &mut parent[name]) = value.clone();
        }
    }
    kept
}

fn compare(one: Option<&Value>, other: Option<&Value>) -> Ordering {
    let [one, other] = [one, other].map(|value| value.map(|value| (value.as_str(), value.as_f64(), value.as_bool())));
    // JSON has no NaN.
    one.partial_cmp(&other).unwrap_or(Ordering::Equal)
}
