//! The files of the status page, embedded in the binary.

use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use axum::routing::get;

use super::routes::Route;

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const SVG: &str = "image/svg+xml";
const SCRIPT: &str = "text/javascript; charset=utf-8";

macro_rules! asset {
    ($name:literal, $kind:expr) => {
        (
            concat!("/page/", $name),
            $kind,
            include_str!(concat!("page/", $name)),
        )
    };
}

/// The path, media type and content of each file that the page loads.
const FILES: [(&str, &str, &str); 15] = [
    asset!("style.css", CSS),
    asset!("icon.svg", SVG),
    asset!("access.js", SCRIPT),
    asset!("api.js", SCRIPT),
    asset!("dom.js", SCRIPT),
    asset!("format.js", SCRIPT),
    asset!("lists.js", SCRIPT),
    asset!("main.js", SCRIPT),
    asset!("overview.js", SCRIPT),
    asset!("parts.js", SCRIPT),
    asset!("plot.js", SCRIPT),
    asset!("record.js", SCRIPT),
    asset!("records.js", SCRIPT),
    asset!("route.js", SCRIPT),
    asset!("table.js", SCRIPT),
];

/// `GET /`.
pub(super) async fn index() -> impl IntoResponse {
    ([(CONTENT_TYPE, HTML)], include_str!("page/index.html"))
}

pub(super) fn routes() -> [Route; FILES.len()] {
    FILES.map(|(path, kind, content)| (path, get(([(CONTENT_TYPE, kind)], content))))
}
